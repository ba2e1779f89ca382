/** The statement statistics on the Activity page, as `balsa statements` shows them. */

import { useState } from "preact/hooks";
import {
  figureText,
  meaningOf,
  STATEMENT_ORDERS,
  type StatementOrder,
  shortStatement,
} from "../../../model/statement-columns.ts";
import type { ConsoleStatement, ConsoleStatements } from "../../protocol.ts";
import { call, DATABASE } from "../api.ts";
import { useCall } from "../hooks.ts";
import { planTree } from "../sql/output.tsx";
import { Action } from "../ui/action.tsx";
import { capitalize, formatDuration, plural } from "../ui/format.ts";
import { Await, Badge, Card, Dialog, Empty, Notice, Scroll } from "../ui/layout.tsx";

const SHORT_CHARACTERS_MAX = 140;

export function StatementsCard() {
  const [sort, setSort] = useState<StatementOrder>("total");
  const [isAll, setAll] = useState(DATABASE === "main");
  // The dialog keeps its own copy, because the rows move with each update.
  const [explained, explain] = useState<ConsoleStatement | null>(null);
  const loaded = useCall("statements", { sort, allDatabases: isAll }, 3_000);
  const reset = async () => {
    await call("reset-statements", {}).finally(loaded.reload);
    return "The statistics start again now.";
  };
  const tools = (
    <>
      {loaded.data && <span class="muted">in the last {formatDuration(loaded.data.periodMs)}</span>}
      <select
        class="push"
        aria-label="Databases"
        onChange={() => setAll(!isAll)}
        value={isAll ? "all" : "one"}
      >
        <option value="all">All databases</option>
        <option value="one">Only {DATABASE}</option>
      </select>
      <Action
        label="Reset"
        subject="the statistics"
        icon="restart"
        needs="admin"
        hint="Sets the figures of all databases to zero"
        run={reset}
      />
    </>
  );
  const header = STATEMENT_ORDERS.map((name) => (
    <th key={name} class="number" aria-sort={name === sort ? "descending" : undefined}>
      <button type="button" title={capitalize(meaningOf(name))} onClick={() => setSort(name)}>
        {capitalize(name)}
        {name === sort && <span aria-hidden="true"> ↓</span>}
      </button>
    </th>
  ));
  return (
    <Card title="Statements" tools={tools}>
      <Await of={loaded}>
        {({ statements, omitted, blocker, isIncomplete, missing }) => (
          <>
            <MissingNodes missing={missing} />
            {isIncomplete && (
              <Notice tone="neutral">Some cheap calls were dropped to save memory.</Notice>
            )}
            {statements.length === 0 ? (
              <Empty icon="activity" title="No statements">
                Every statement that a client sends is counted here.
              </Empty>
            ) : (
              <Scroll>
                <table>
                  <thead>
                    <tr>
                      <th>Statement</th>
                      {header}
                    </tr>
                  </thead>
                  <tbody>
                    {statements.map((row) => (
                      <StatementRow
                        key={row.id}
                        row={row}
                        isBlocker={row.id === blocker}
                        explain={explain}
                      />
                    ))}
                  </tbody>
                </table>
              </Scroll>
            )}
            {omitted > 0 && (
              <footer class="muted">Not listed: {plural(omitted, "more statement")}</footer>
            )}
          </>
        )}
      </Await>
      {explained && <PlanDialog statement={explained} close={() => explain(null)} />}
    </Card>
  );
}

function MissingNodes({ missing }: Pick<ConsoleStatements, "missing">) {
  return missing.map(({ node, message }) => (
    <Notice key={node} tone="warn">
      Node {node} is left out: {message}
    </Notice>
  ));
}

function StatementRow(props: {
  row: ConsoleStatement;
  isBlocker: boolean;
  explain: (row: ConsoleStatement) => void;
}) {
  const { row } = props;
  return (
    <tr>
      <td class="wide">
        <code>{shortStatement(row.text, SHORT_CHARACTERS_MAX)}</code>{" "}
        <button
          type="button"
          class="link-button"
          aria-label={`Explain statement ${row.id}`}
          onClick={() => props.explain(row)}
        >
          Explain
        </button>{" "}
        {props.isBlocker && <Badge tone="warn">writes wait longest for this</Badge>}
      </td>
      {STATEMENT_ORDERS.map((name) => (
        <td key={name} class="number">
          {figureText(row, name)}
        </td>
      ))}
    </tr>
  );
}

function PlanDialog({ statement, close }: { statement: ConsoleStatement; close: () => void }) {
  const { text, database } = statement;
  const plan = useCall("statement-plan", { text, inDatabase: database || DATABASE });
  return (
    <Dialog title={`Query plan in ${database || DATABASE}`} onClose={close}>
      <code class="wide">{text}</code>
      <Await of={plan}>
        {({ steps, warnings }) => (
          <>
            <div class="plan">
              {steps.length > 0 ? planTree(steps, 0) : "The statement searches no table."}
            </div>
            {warnings.map((warning) => (
              <Notice key={warning} tone="warn">
                {warning}
              </Notice>
            ))}
          </>
        )}
      </Await>
    </Dialog>
  );
}
