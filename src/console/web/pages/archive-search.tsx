/** The Backups page's search for a mistaken write, with the command that undoes it. */

import { useState } from "preact/hooks";
import type { ConsoleCalls, ConsoleWrite } from "../../protocol.ts";
import { useCall } from "../hooks.ts";
import { Copy } from "../ui/action.tsx";
import { formatCount, formatDate } from "../ui/format.ts";
import { Await, Card, DataTable, Empty, Notice } from "../ui/layout.tsx";

type Query = ConsoleCalls["search-archive"]["request"];

export function ArchiveSearch() {
  const [query, setQuery] = useState<Query | null>(null);
  const found = useCall("search-archive", query);
  const search = (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    const text = (name: string) => `${form.get(name) ?? ""}`.trim() || undefined;
    const time = (name: string) => Date.parse(text(name) ?? "") || undefined;
    setQuery({
      text: text("text"),
      table: text("table"),
      inDatabase: text("database"),
      sinceMs: time("since"),
      untilMs: time("until"),
      parameters: form.has("parameters"),
    });
    found.reload();
  };
  return (
    <Card title="Find a write">
      <form class="row padded" onSubmit={search}>
        <input
          class="field"
          name="text"
          placeholder="Words of the SQL"
          aria-label="Words of the SQL"
        />
        <input class="field" name="table" placeholder="Table" aria-label="Table" />
        <input class="field" name="database" placeholder="Any database" aria-label="In database" />
        <label class="row">
          Since <input class="field" type="datetime-local" name="since" />
        </label>
        <label class="row">
          Until <input class="field" type="datetime-local" name="until" />
        </label>
        <label class="row">
          <input type="checkbox" name="parameters" /> With parameters
        </label>
        <button type="submit" class="button">
          Search
        </button>
      </form>
      {query !== null && (
        <Await of={found}>
          {({ writes, problems, continueBefore: before }) => (
            <>
              {problems.map((problem) => (
                <Notice tone="warn">{problem}</Notice>
              ))}
              {writes.length === 0 ? (
                <Empty icon="backups" title="No write matches">
                  {before === null
                    ? "Writes before a rebuild are not searched."
                    : "Older writes are still unread."}
                </Empty>
              ) : (
                <DataTable columns={["Time", "Database", "User", "#Rows", "Statement"]}>
                  {writes.map((write) => (
                    <WriteRow key={write.index} {...write} />
                  ))}
                </DataTable>
              )}
              {before !== null && (
                <footer>
                  <button
                    type="button"
                    class="button"
                    onClick={() => setQuery({ ...query, before })}
                  >
                    Search older writes
                  </button>
                </footer>
              )}
            </>
          )}
        </Await>
      )}
    </Card>
  );
}

function WriteRow({
  index,
  timeMs,
  database,
  user,
  changes,
  changesMin,
  sql,
  parameters,
  matches,
}: ConsoleWrite) {
  const command = `balsa database undo ${database} ${index}`;
  return (
    <tr>
      <td>{formatDate(timeMs)}</td>
      <td>{database}</td>
      <td>{user}</td>
      <td class="number">
        {changes === undefined ? "" : `${changesMin < changes ? "≤ " : ""}${formatCount(changes)}`}
      </td>
      <td class="wide">
        <code>{sql}</code> {matches > 1 && <span class="muted">and {matches - 1} more</span>}
        {parameters !== undefined && <div class="muted">{parameters}</div>}
        <div class="row">
          <code class="muted">{command}</code>
          <Copy text={command} />
        </div>
      </td>
    </tr>
  );
}
