/**
 * Shows rows. The amount of text on the screen is bounded whatever the result is, and everything
 * left out is marked.
 */

import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { formatBytes } from "../../../std/format-bytes.ts";
import type { ConsoleValue, SqlResult, TableRowsRequest } from "../../protocol.ts";
import { Copy } from "../ui/action.tsx";
import { formatCount } from "../ui/format.ts";
import { Dialog, Notice, Scroll } from "../ui/layout.tsx";

const CELL_CHARACTERS_MAX = 60;
const PAGE_CELLS_MAX = 3_000;

export function rowsPerPage(columns: number): number {
  return Math.max(1, Math.min(100, Math.floor(PAGE_CELLS_MAX / columns)));
}

interface Props {
  readonly result: SqlResult;
  /** The number of rows before the first one. */
  readonly offset: number;
  readonly order?: TableRowsRequest["orderBy"];
  readonly onSort?: (column: number) => void;
}

export function Grid({ result: { columns, rows }, offset, order, onSort }: Props) {
  const [opened, open] = useState<{ column: string; value: ConsoleValue } | null>(null);
  const body = useMemo(
    () =>
      rows.map((row, at) => (
        <tr>
          <td class="number">{offset + at + 1}</td>
          {row.map((value, index) =>
            cell(value, () => open({ column: columns[index]?.name ?? "", value })),
          )}
        </tr>
      )),
    [rows, offset],
  );
  const head = columns.map(({ name, type }, at) => {
    const sort = order?.column !== at ? undefined : order.descending ? "descending" : "ascending";
    const label = (
      <>
        {shorten(name)}
        <small>{shorten(type ?? "")}</small>
        {sort && (sort === "ascending" ? " ↑" : " ↓")}
      </>
    );
    return (
      <th aria-sort={sort}>
        {onSort ? (
          <button type="button" onClick={() => onSort(at)}>
            {label}
          </button>
        ) : (
          label
        )}
      </th>
    );
  });
  return (
    <>
      <Scroll key={offset}>
        <table class="grid">
          <thead>
            <tr>
              <th class="number">#</th>
              {head}
            </tr>
          </thead>
          <tbody>{body}</tbody>
        </table>
      </Scroll>
      {opened && <ValueDialog {...opened} onClose={() => open(null)} />}
    </>
  );
}

function textOf(value: ConsoleValue): string {
  if (value === null || typeof value === "string") return value ?? "NULL";
  if ("blob" in value) return `x'${value.blob}${value.truncated ? "" : "'"}`;
  return "text" in value ? value.text : "real" in value ? value.real : value.integer;
}

export function shorten(text: string): string {
  const line = text.slice(0, CELL_CHARACTERS_MAX).replace(/[\n\r].*/s, "");
  return line === text ? text : `${line}…`;
}

function cell(value: ConsoleValue, open: () => void) {
  if (value === null || value === "")
    return (
      <td>
        <i>{value === null ? "NULL" : "empty"}</i>
      </td>
    );
  const text = textOf(value);
  const bytes = typeof value === "object" && "bytes" in value ? value.bytes : null;
  if (typeof value === "object" && bytes === null) return <td class="number">{text}</td>;
  const short = shorten(text);
  return (
    <td>
      {short}
      {short !== text && (
        <button type="button" class="link-button" onClick={open}>
          {bytes === null ? "more" : formatBytes(bytes)}
        </button>
      )}
    </td>
  );
}

function ValueDialog(props: { column: string; value: ConsoleValue; onClose: () => void }) {
  const { value } = props;
  const isCut = typeof value === "object" && value !== null && "bytes" in value && value.truncated;
  return (
    <Dialog title={shorten(props.column)} onClose={props.onClose}>
      {isCut && (
        <Notice tone="warn">
          This is only the start of {formatBytes(value.bytes)}. The CSV download has the whole
          value.
        </Notice>
      )}
      <Scroll>
        <pre>{textOf(value)}</pre>
      </Scroll>
      {!isCut && <Copy text={textOf(value)} />}
    </Dialog>
  );
}

/** Remembers where each page started, because pages can differ in size. */
export function usePages<Start>(first: Start) {
  const [starts, setStarts] = useState<Start[]>([]);
  return {
    start: starts.at(-1) ?? first,
    back: starts.length === 0 ? null : () => setStarts(starts.slice(0, -1)),
    go: (start: Start) => setStarts([...starts, start]),
    reset: () => setStarts([]),
  };
}

export function Pager(props: {
  back: (() => void) | null;
  next: (() => void) | null;
  children?: ComponentChildren;
}) {
  const { back, next } = props;
  return (
    <footer>
      <span class="muted">{props.children}</span>
      <button
        type="button"
        class="button small push"
        aria-disabled={!back}
        onClick={() => back?.()}
      >
        Previous
      </button>
      <button type="button" class="button small" aria-disabled={!next} onClick={() => next?.()}>
        Next
      </button>
    </footer>
  );
}

export function rangeText(offset: number, count: number): string {
  return count === 0 ? "No rows" : `Rows ${formatCount(offset + 1)}–${formatCount(offset + count)}`;
}
