/** The Databases page: the size, state and recent load of each database. */

import { useState } from "preact/hooks";
import { formatBytes } from "../../../std/format-bytes.ts";
import type { ConsoleDatabase } from "../../protocol.ts";
import { useCall } from "../hooks.ts";
import { Pager, rangeText, usePages } from "../sql/grid.tsx";
import { plural } from "../ui/format.ts";
import { Await, Badge, Card, DataTable, PageTitle } from "../ui/layout.tsx";

const PAGE_ROWS = 100;
const TONES = {
  ok: "good",
  "read-only": "warn",
  moving: "accent",
  "out-of-service": "bad",
} as const;
/** The databases arrive in the order of their names. */
const ORDERS = {
  "Largest first": ({ bytes }: ConsoleDatabase) => bytes,
  "Busiest first": (one: ConsoleDatabase) => one.readsPerSecond + one.writesPerSecond,
  "By name": () => 0,
};
type Order = keyof typeof ORDERS;

export function DatabasesPage() {
  const status = useCall("database-status", {}, 5_000);
  return (
    <>
      <PageTitle title="Databases" />
      <Await of={status}>{({ databases }) => <DatabaseList databases={databases} />}</Await>
    </>
  );
}

function DatabaseList({ databases }: { databases: ConsoleDatabase[] }) {
  const [filter, setFilter] = useState("");
  const [order, setOrder] = useState<Order>("Largest first");
  const { start, back, go, reset } = usePages(0);
  const matches = databases
    .filter(({ name, state }) => name.includes(filter) || state === filter)
    .sort((one, other) => ORDERS[order](other) - ORDERS[order](one));
  const end = start + PAGE_ROWS;
  const shown = matches.slice(start, end);
  const tools = (
    <>
      <span class="muted">{formatBytes(matches.reduce((sum, { bytes }) => sum + bytes, 0))}</span>
      <input
        class="field"
        type="search"
        placeholder="Name or state"
        aria-label="Filter by name or state"
        onInput={(event) => {
          setFilter(event.currentTarget.value.trim().toLowerCase());
          reset();
        }}
      />
      <select
        class="field"
        aria-label="Order"
        onChange={(event) => {
          setOrder(event.currentTarget.value as Order);
          reset();
        }}
      >
        {Object.keys(ORDERS).map((name) => (
          <option key={name}>{name}</option>
        ))}
      </select>
    </>
  );
  return (
    <Card title={plural(matches.length, "database")} tools={tools}>
      <DataTable
        columns={["Name", "State", "#Size on disk", "#Size limit", "#Reads/s", "#Writes/s"]}
      >
        {shown.map(({ name, state, bytes, limits, readsPerSecond, writesPerSecond }) => (
          <tr key={name}>
            <td>
              <a href={`?database=${name}#tables`}>{name}</a>
            </td>
            <td>
              <Badge tone={TONES[state]}>{state}</Badge>{" "}
              {limits.protected && <Badge tone="neutral">protected</Badge>}{" "}
              {limits.untrusted && <Badge tone="neutral">untrusted</Badge>}
            </td>
            <td class="number">{formatBytes(bytes)}</td>
            <td class="number">
              {limits.maxBytes === undefined ? "–" : formatBytes(limits.maxBytes)}
            </td>
            <td class="number">{readsPerSecond.toFixed(1)}</td>
            <td class="number">{writesPerSecond.toFixed(1)}</td>
          </tr>
        ))}
      </DataTable>
      <Pager back={back} next={end < matches.length ? () => go(end) : null}>
        {rangeText(start, shown.length)}
      </Pager>
    </Card>
  );
}
