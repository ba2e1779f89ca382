/** The schema browser: the tables and views, their rows and their definitions. */

import { useState } from "preact/hooks";
import type { SchemaTable, TableRowsRequest } from "../../protocol.ts";
import { useCall } from "../hooks.ts";
import { formatCount, plural } from "../ui/format.ts";
import { Icon } from "../ui/icon.tsx";
import { Await, Badge, Card, Empty, PageTitle } from "../ui/layout.tsx";
import { CsvButton } from "./csv-button.tsx";
import { DatabaseChoice } from "./database-choice.tsx";
import { Grid, Pager, rangeText, rowsPerPage, usePages } from "./grid.tsx";
import { TableSizes } from "./table-sizes.tsx";

/** Counting takes a scan, so it is limited to this many tables, and to this many rows in each. */
const COUNTED_TABLES_MAX = 200;
const COUNTED_ROWS_MAX = 1_000_000;

export function TablesPage() {
  const schema = useCall("schema", {});
  const [hasSizes, showSizes] = useState(false);
  return (
    <>
      <PageTitle title="Tables">
        <button type="button" class="button" onClick={() => showSizes(!hasSizes)}>
          {hasSizes ? "Hide sizes" : "Show sizes"}
        </button>
        <DatabaseChoice />
      </PageTitle>
      {hasSizes && <TableSizes />}
      <Await of={schema}>{({ tables }) => <Browser tables={tables} />}</Await>
    </>
  );
}

function Browser({ tables }: { tables: SchemaTable[] }) {
  const [chosen, choose] = useState("");
  const [filter, setFilter] = useState("");
  const ordered = [...tables].sort((one, other) => +one.isInternal - +other.isInternal);
  const counted = ordered
    .flatMap(({ kind, name }) => (kind === "table" ? name : []))
    .slice(0, COUNTED_TABLES_MAX);
  const { data } = useCall("counts", { tables: counted, max: COUNTED_ROWS_MAX });
  const table = tables.find(({ name }) => name === chosen) ?? ordered[0];
  if (table === undefined) {
    return (
      <div class="card">
        <Empty icon="tables" title="No tables yet">
          Create one on the <a href="#sql">SQL page</a>, or load a database with{" "}
          <code>balsa import</code>.
        </Empty>
      </div>
    );
  }
  const matches = tables.filter(({ name }) => name.toLowerCase().includes(filter.toLowerCase()));
  const internal = matches.filter(({ isInternal }) => isInternal);
  const item = ({ name, kind }: SchemaTable) => {
    const count = data?.counts[counted.indexOf(name)] ?? null;
    return (
      <li key={name}>
        <button type="button" aria-current={name === table.name} onClick={() => choose(name)}>
          <Icon name="tables" />
          {name}
          {kind === "view" && <Badge tone="neutral">view</Badge>}
          {count !== null && (
            <small class="number push" title="Rows">
              {formatCount(count)}
              {count === COUNTED_ROWS_MAX && "+"}
            </small>
          )}
        </button>
      </li>
    );
  };
  return (
    <div class="browser">
      <nav class="card table-list" aria-label="Tables and views">
        <input
          class="field"
          type="search"
          placeholder="Filter"
          aria-label="Filter by name"
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
        <ul>{matches.filter(({ isInternal }) => !isInternal).map(item)}</ul>
        {internal.length > 0 && (
          <details open={filter !== "" || table.isInternal}>
            <summary class="muted">{plural(internal.length, "internal table")}</summary>
            <ul>{internal.map(item)}</ul>
          </details>
        )}
        {matches.length === 0 && <p class="muted padded">No name matches.</p>}
      </nav>
      <div class="stack">
        <TableRows key={table.name} table={table} />
        <Card title="Definition">
          <div class="padded">
            <pre>{[table, ...table.related].map(({ sql }) => `${sql};`).join("\n\n")}</pre>
          </div>
        </Card>
      </div>
    </div>
  );
}

function TableRows({ table: { name, columns } }: { table: SchemaTable }) {
  const [orderBy, setOrder] = useState<TableRowsRequest["orderBy"]>();
  const { start: offset, back, go, reset } = usePages(0);
  const limit = rowsPerPage(columns.length);
  const rows = useCall("rows", { table: name, offset, limit, ...(orderBy && { orderBy }) });
  const result = rows.data?.results[0];
  const sort = (column: number) => {
    setOrder({ column, descending: orderBy?.column === column && !orderBy.descending });
    reset();
  };
  const tools = (
    <>
      <span class="muted">{plural(columns.length, "column")}</span>
      <CsvButton request={{ sql: `SELECT * FROM "${name.replaceAll('"', '""')}"` }} />
      <button type="button" class="button small" onClick={rows.reload}>
        <Icon name="restart" />
        Refresh
      </button>
    </>
  );
  return (
    <Card title={name} tools={tools}>
      <Await of={rows}>
        {() => result && <Grid result={result} offset={offset} order={orderBy} onSort={sort} />}
      </Await>
      <Pager back={back} next={result?.truncated ? () => go(offset + result.rows.length) : null}>
        {result && rangeText(offset, result.rows.length)}
        {result?.truncated && ", and more follow"}
      </Pager>
    </Card>
  );
}
