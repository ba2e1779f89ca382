/**
 * Downloads all rows of a query, which runs again for this. Pressing the button a second time
 * cancels the download.
 */

import { useContext, useEffect, useState } from "preact/hooks";
import type { SqlRequest } from "../../protocol.ts";
import { downloadCsv } from "../api.ts";
import { Notify } from "../hooks.ts";
import { Icon } from "../ui/icon.tsx";

export function CsvButton({ request }: { request: SqlRequest }) {
  const [running, setRunning] = useState<AbortController | null>(null);
  const notify = useContext(Notify);
  useEffect(() => () => running?.abort(), [running]);
  const press = async () => {
    if (running !== null) return running.abort();
    const abort = new AbortController();
    setRunning(abort);
    await downloadCsv(request, abort.signal).catch(notify);
    setRunning(null);
  };
  return (
    <button type="button" class="button small push" onClick={press}>
      <Icon name={running ? "stop" : "download"} />
      {running ? "Cancel download" : "Download CSV"}
    </button>
  );
}
