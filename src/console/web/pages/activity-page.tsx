/** The Activity page: the requests in progress, and the statement statistics. */

import { useState } from "preact/hooks";
import type { ConsoleRequest } from "../../protocol.ts";
import { call } from "../api.ts";
import { useCall } from "../hooks.ts";
import { Action } from "../ui/action.tsx";
import { formatCount, formatDuration, plural } from "../ui/format.ts";
import { Await, Badge, Card, DataTable, Empty, Notice, PageTitle } from "../ui/layout.tsx";
import { StatementsCard } from "./statements-card.tsx";

const SHORT_CHARACTERS_MAX = 140;
const TONES = { waiting: "warn", running: "accent", idle: "neutral", committing: "good" } as const;

export function ActivityPage() {
  const activity = useCall("activity", {}, 2_000);
  return (
    <>
      <PageTitle title="Activity" />
      <Await of={activity}>
        {({ requests, omitted, missing }) => (
          <>
            {missing.map(({ node, message }) => (
              <Notice tone="warn">
                The requests of node {node} are not listed: {message}
              </Notice>
            ))}
            <Card title="In progress">
              {requests.length === 0 ? (
                <Empty icon="activity" title="Nothing is running">
                  Statements and open transactions appear here while they run.
                </Empty>
              ) : (
                <DataTable
                  columns={[
                    "Request",
                    "State",
                    "Statement",
                    "Database",
                    "#Age",
                    "#Node",
                    "Client",
                    "Action",
                  ]}
                >
                  {requests.map((request) => (
                    <RequestRow key={request.id} request={request} reload={activity.reload} />
                  ))}
                </DataTable>
              )}
              {omitted > 0 && (
                <footer class="muted">Not listed: {plural(omitted, "more request")}</footer>
              )}
            </Card>
          </>
        )}
      </Await>
      <StatementsCard />
    </>
  );
}

function RequestRow({ request, reload }: { request: ConsoleRequest; reload: () => void }) {
  const { id, kind, state, blocks, blockedBy } = request;
  const cancel = async () => {
    await call("cancel", { id }).finally(reload);
    return `The ${kind} was cancelled.`;
  };
  return (
    <tr>
      <td>
        {kind} <code class="muted">{id}</code>
      </td>
      <td>
        <Badge tone={TONES[state]}>{state}</Badge>{" "}
        {blocks > 0 && <Badge tone="bad">blocks {formatCount(blocks)}</Badge>}
        {blockedBy !== null && <span class="muted"> for {blockedBy}</span>}
      </td>
      <td class="wide">
        {request.hidden ? (
          <i class="muted">Another user's request</i>
        ) : (
          <SqlText text={request.sql ?? ""} />
        )}
      </td>
      <td>{request.database}</td>
      <td class="number">{formatDuration(request.ageMs)}</td>
      <td class="number">{request.node}</td>
      <td>
        {request.user} <span class="muted">{request.client}</span>
      </td>
      <td>
        <Action
          label="Cancel"
          subject={`${kind} ${id}`}
          icon="close"
          class="small danger"
          needs={request.hidden ? "admin" : "read"}
          warning="Its uncommitted changes are rolled back, and its client receives an error."
          run={cancel}
        />
      </td>
    </tr>
  );
}

function SqlText({ text }: { text: string }) {
  const [isOpen, setOpen] = useState(false);
  if (text.length <= SHORT_CHARACTERS_MAX) return <code>{text}</code>;
  return (
    <>
      <code>{isOpen ? text : `${text.slice(0, SHORT_CHARACTERS_MAX)}…`}</code>{" "}
      <button type="button" class="link-button" onClick={() => setOpen(!isOpen)}>
        {isOpen ? "less" : "more"}
      </button>
    </>
  );
}
