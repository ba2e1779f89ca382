/**
 * The Backups page: the restorable periods, a search for writes, and the command for a chosen
 * moment. It restores nothing itself.
 */

import { useState } from "preact/hooks";
import type { ConsoleBackups } from "../../protocol.ts";
import { useCall, useRefusal } from "../hooks.ts";
import { DatabaseChoice } from "../sql/database-choice.tsx";
import { Copy } from "../ui/action.tsx";
import { formatCount, formatDate, formatDuration } from "../ui/format.ts";
import { Icon } from "../ui/icon.tsx";
import { Await, Card, DataTable, Empty, Notice, PageTitle, Stat } from "../ui/layout.tsx";
import { ArchiveSearch } from "./archive-search.tsx";

type Archive = Extract<ConsoleBackups, { kind: "archive" }>;
type Span = Pick<Archive, "ranges"> & { fromMs: number; toMs: number };

export function BackupsPage() {
  const refusal = useRefusal("admin");
  const backups = useCall("backups", refusal === null ? {} : null);
  if (refusal !== null) {
    return (
      <>
        <PageTitle title="Backups" />
        <div class="card">
          <Empty icon="lock" title="Only for admins">
            {refusal}
          </Empty>
        </div>
      </>
    );
  }
  return (
    <>
      <PageTitle title="Backups">
        <button type="button" class="button push" onClick={backups.reload}>
          <Icon name="restart" />
          Refresh
        </button>
      </PageTitle>
      <Await of={backups}>
        {(found) =>
          found.kind === "archive" ? (
            <ArchiveView {...found} />
          ) : (
            <div class="card">
              <Empty icon="backups" title="No continuous backup">
                Start the nodes with <code>balsa serve --archive URL</code> to be able to restore
                any moment. <code>docs/guides/backups.md</code> explains how.
              </Empty>
            </div>
          )
        }
      </Await>
    </>
  );
}

function ArchiveView({ url, ranges, uncheckedFromMs, lagMs, problems }: Archive) {
  const checkedFromMs = Math.min(...ranges.map((range) => range.fromMs));
  const fromMs = uncheckedFromMs || checkedFromMs;
  const toMs = Math.max(...ranges.map((range) => range.toMs));
  return (
    <>
      {problems.map((problem) => (
        <Notice tone="warn">{problem}</Notice>
      ))}
      {ranges.length > 0 && (
        <>
          <dl class="card stats">
            <Stat label={uncheckedFromMs ? "Oldest copy" : "Earliest moment"}>
              {formatDate(fromMs)}
            </Stat>
            <Stat label="Latest moment">{formatDate(toMs)}</Stat>
            <Stat label="Archive">
              {lagMs === 0 ? "Up to date" : `${formatDuration(lagMs)} behind`}
            </Stat>
          </dl>
          <ArchiveSearch />
          <Restore ranges={ranges} fromMs={fromMs} toMs={toMs} />
        </>
      )}
      <Card title="Restorable periods" tools={<code class="muted">{url}</code>}>
        {ranges.length === 0 ? (
          <Empty icon="backups" title="Nothing can be restored yet">
            The first copy of the database is not complete.
          </Empty>
        ) : (
          <DataTable columns={["From", "To", "#First log entry", "#Last log entry"]}>
            {ranges.map((range) => (
              <tr>
                <td>{formatDate(range.fromMs)}</td>
                <td>{formatDate(range.toMs)}</td>
                <td class="number">{formatCount(range.fromIndex)}</td>
                <td class="number">{formatCount(range.toIndex)}</td>
              </tr>
            ))}
          </DataTable>
        )}
        {uncheckedFromMs !== null && ranges.length > 0 && (
          <p class="muted padded">
            The archive also has copies from before {formatDate(checkedFromMs)}. Such a moment is
            checked when you choose it, and <code>balsa archive status --all</code> checks them all.
          </p>
        )}
      </Card>
    </>
  );
}

function Restore({ ranges, fromMs, toMs }: Span) {
  const [chosen, choose] = useState<number | null>(null);
  // The command is requested only when the slider is released, because the server lists the archive
  // for it.
  const [dragged, drag] = useState<number | null>(null);
  const atMs = chosen ?? toMs;
  const restore = useCall("restore-command", Number.isNaN(atMs) ? null : { atMs });
  return (
    <Card title="Restore a moment" tools={<DatabaseChoice />}>
      <div class="stack padded">
        {ranges.length > 1 && <RangeBar ranges={ranges} fromMs={fromMs} toMs={toMs} />}
        <input
          type="range"
          aria-label="Position in the archive"
          aria-valuetext={formatDate(atMs)}
          min={fromMs}
          max={toMs}
          value={dragged ?? atMs}
          onInput={(event) => drag(event.currentTarget.valueAsNumber)}
          onChange={(event) => {
            choose(event.currentTarget.valueAsNumber);
            drag(null);
          }}
        />
        <label class="row">
          Moment
          <input
            class="field"
            type="datetime-local"
            aria-label="Moment"
            step={0.001}
            value={toLocalInput(dragged ?? atMs)}
            onChange={(event) => choose(Date.parse(event.currentTarget.value))}
          />
          <span class="muted">{Intl.DateTimeFormat().resolvedOptions().timeZone}</span>
        </label>
        {Number.isNaN(atMs) ? (
          <Notice tone="neutral">Enter a complete date and time.</Notice>
        ) : (
          <Await of={restore}>
            {({ command, inFolder }) => (
              <>
                <pre>{inFolder}</pre>
                <div class="row">
                  <span class="muted">
                    Run this in the folder of <code>balsa init</code>
                    {command === inFolder && (
                      <>
                        , or add the nodes' <code>--archive-key</code>
                      </>
                    )}
                    . It writes a file, and does not change the running cluster.
                  </span>
                  <Copy text={inFolder} />
                </div>
                {command !== inFolder && (
                  <>
                    <pre>{command}</pre>
                    <div class="row">
                      <span class="muted">
                        Without the folder, run this on a node's machine, with its{" "}
                        <code>--archive-key</code>.
                      </span>
                      <Copy text={command} />
                    </div>
                  </>
                )}
              </>
            )}
          </Await>
        )}
      </div>
    </Card>
  );
}

/** Shows where the gaps are. */
function RangeBar({ ranges, fromMs, toMs }: Span) {
  return (
    <svg class="ranges" viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden="true">
      {ranges.map((range) => {
        const span = toMs - fromMs + 1;
        return (
          <rect
            x={(range.fromMs - fromMs) / span}
            width={(range.toMs - range.fromMs + 1) / span}
            height={1}
          />
        );
      })}
    </svg>
  );
}

function toLocalInput(ms: number): string | undefined {
  if (Number.isNaN(ms)) return undefined;
  return new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, -1);
}
