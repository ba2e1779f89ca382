/** The size and row count of each table and index, as in `balsa database size`. */

import { useEffect, useState } from "preact/hooks";
import { formatBytes } from "../../../std/format-bytes.ts";
import type { ConsoleSizes } from "../../protocol.ts";
import { useCall } from "../hooks.ts";
import { formatCount } from "../ui/format.ts";
import { Await, Card, DataTable } from "../ui/layout.tsx";

export function TableSizes() {
  // Measuring reads the whole database, so it is not repeated when the tab becomes visible again.
  const [data, keep] = useState<ConsoleSizes | null>(null);
  const call = useCall("sizes", data === null ? {} : null);
  useEffect(() => keep((kept) => kept ?? call.data), [call.data]);
  return (
    <Card title="Sizes" tools={data && <span class="muted">{formatBytes(data.bytes)}</span>}>
      <Await of={{ ...call, data }}>{(sizes) => <SizeTable sizes={sizes} />}</Await>
    </Card>
  );
}

function SizeTable({ sizes }: { sizes: ConsoleSizes }) {
  const row = (name: string, kind: string, rows: number | null, bytes: number, total?: number) => (
    <tr>
      <td class={total === undefined ? "indented" : ""}>{name}</td>
      <td>{kind}</td>
      <td class="number">{rows === null ? "–" : formatCount(rows)}</td>
      <td class="number">{formatBytes(bytes)}</td>
      <td class="number">{total !== undefined && formatBytes(total)}</td>
      <td class="number">{total !== undefined && `${Math.round((100 * total) / sizes.bytes)}%`}</td>
    </tr>
  );
  return (
    <DataTable columns={["Name", "Kind", "#Rows", "#Size", "#Total", "#Share"]}>
      {sizes.tables.flatMap(({ name, kind, rows, bytes, totalBytes, parts }) => [
        row(name, kind, rows, bytes, totalBytes),
        ...parts.map((part) => row(part.name, part.kind, part.rows, part.bytes)),
      ])}
      {row("(Balsa and SQLite)", "", null, sizes.internalBytes, sizes.internalBytes)}
      {row("(free pages)", "", null, sizes.freeBytes, sizes.freeBytes)}
    </DataTable>
  );
}
