/** The card below the editor, with a result, a query plan or an error. */

import { useEffect, useMemo, useState } from "preact/hooks";
import type { PlanStep, SqlRequest, SqlResponse, SqlResult } from "../../protocol.ts";
import { formatCount, formatDuration, plural } from "../ui/format.ts";
import { Badge, Card, Empty, ErrorNotice, Loading, Notice } from "../ui/layout.tsx";
import { CsvButton } from "./csv-button.tsx";
import { Grid, Pager, rangeText, rowsPerPage } from "./grid.tsx";

export type SqlOutput =
  | { kind: "none" }
  | { kind: "running" }
  | { kind: "error"; error: Error }
  | { kind: "plan"; steps: PlanStep[] }
  | { kind: "rows"; request: SqlRequest; response: SqlResponse };

const RUN_KEYS = /Mac/.test(navigator.userAgent) ? "⌘ Enter" : "Ctrl+Enter";

export function SqlOutputCard(props: { output: SqlOutput; isLive: boolean; stop: () => void }) {
  const { output } = props;
  switch (output.kind) {
    case "none":
      return (
        <Card title="Result">
          <Empty icon="sql" title="Nothing has run yet">
            Write a statement and press {RUN_KEYS}. Several statements run as one atomic write.
          </Empty>
        </Card>
      );
    case "running":
      return (
        <Card
          title="Result"
          tools={
            <button type="button" class="button small danger push" onClick={props.stop}>
              Cancel
            </button>
          }
        >
          <Loading label="Running…" />
        </Card>
      );
    case "error":
      return <ErrorNotice error={output.error} />;
    case "plan":
      return (
        <Card title="Query plan">
          <div class="plan padded">
            {output.steps.length > 0
              ? planTree(output.steps, 0)
              : "This statement has no query plan."}
          </div>
        </Card>
      );
    case "rows":
      return <Results {...output} isLive={props.isLive} />;
  }
}

export function planTree(steps: PlanStep[], parent: number) {
  const items = steps
    .filter((step) => step.parent === parent && step.id > parent)
    .map(({ id, detail }) => (
      <li>
        {detail}
        {planTree(steps, id)}
      </li>
    ));
  return items.length > 0 && <ul>{items}</ul>;
}

function Results(props: { request: SqlRequest; response: SqlResponse; isLive: boolean }) {
  const { results, node, lagMs, index, durationMs } = props.response;
  const withRows = [...results.keys()].filter((at) => results[at]?.columns.length);
  const [chosen, choose] = useState<number | null>(null);
  useEffect(() => choose(null), [props.request]);
  const shown = chosen ?? withRows.at(-1) ?? -1;
  const result = results[shown];
  const changes = results.reduce((sum, each) => sum + each.changes, 0);
  const tools = (
    <>
      {props.isLive && <Badge tone="good">Live</Badge>}
      <span class="muted" role={props.isLive ? undefined : "status"}>
        {node === null ? "Run by the leader" : `Answered by node ${node}`}
        {!props.isLive && ` in ${formatDuration(durationMs)}`}
        {` · log entry ${formatCount(index)}`}
        {lagMs && props.request.consistency !== "linearizable"
          ? ` · data up to ${formatDuration(lagMs)} old`
          : ""}
      </span>
      {withRows.length > 1 && (
        <select
          class="push"
          aria-label="Statement"
          value={shown}
          onChange={(event) => choose(Number(event.currentTarget.value))}
        >
          {withRows.map((at) => (
            <option value={at}>Statement {at + 1}</option>
          ))}
        </select>
      )}
      {node !== null && <CsvButton request={props.request} />}
    </>
  );
  return (
    <Card title="Result" tools={tools}>
      {(node === null || result === undefined) && (
        <Notice tone="good">
          {plural(results.length, "statement")} succeeded, and changed {plural(changes, "row")}.
        </Notice>
      )}
      {result && <Rows key={shown} result={result} hasCsv={node !== null} />}
    </Card>
  );
}

function Rows({ result, hasCsv }: { result: SqlResult; hasCsv: boolean }) {
  const [wanted, setOffset] = useState(0);
  const { length } = result.rows;
  const size = rowsPerPage(result.columns.length);
  // A live result can shrink.
  const offset = wanted < length ? wanted : 0;
  const page = useMemo(
    () => ({ ...result, rows: result.rows.slice(offset, offset + size) }),
    [result, offset],
  );
  return (
    <>
      {result.truncated && (
        <Notice tone="warn">
          The result is truncated after {plural(length, "row")}.{" "}
          {hasCsv && "The CSV download has all of them."}
        </Notice>
      )}
      <Grid result={page} offset={offset} />
      <Pager
        back={offset > 0 ? () => setOffset(Math.max(0, offset - size)) : null}
        next={offset + size < length ? () => setOffset(offset + size) : null}
      >
        {rangeText(offset, page.rows.length)}
        {length > 0 && ` of ${result.truncated ? "more than " : ""}${formatCount(length)}`}
      </Pager>
    </>
  );
}
