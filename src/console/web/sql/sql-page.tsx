/** The SQL page: the editor, and the result or plan of what was last run. */

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { SqlRequest } from "../../protocol.ts";
import { call, callOnce, watch } from "../api.ts";
import { useCall, useIsVisible, useRefusal } from "../hooks.ts";
import { Icon } from "../ui/icon.tsx";
import { Badge, PageTitle } from "../ui/layout.tsx";
import { DatabaseChoice } from "./database-choice.tsx";
import { Editor } from "./editor.tsx";
import { type SqlOutput, SqlOutputCard } from "./output.tsx";

type Consistency = NonNullable<SqlRequest["consistency"]>;

const DRAFT_KEY = "balsa.sql";
const DRAFT_CHARACTERS_MAX = 100_000;

/** Runs one request at a time. A live query is suspended while it is out of sight. */
function useRunner(isShown: boolean, onFinish: () => void) {
  const [output, setOutput] = useState<SqlOutput>({ kind: "none" });
  const [watched, setWatched] = useState<SqlRequest | null>(null);
  const running = useRef<AbortController>(null);
  const isLive = useIsVisible() && isShown && watched !== null;

  useEffect(() => {
    if (!isLive) return;
    const abort = new AbortController();
    const follow = async () => {
      for await (const response of watch(watched, abort.signal)) {
        if (!abort.signal.aborted) setOutput({ kind: "rows", request: watched, response });
      }
    };
    follow().catch((error) => {
      if (abort.signal.aborted) return;
      setWatched(null);
      setOutput({ kind: "error", error });
    });
    return () => abort.abort();
  }, [watched, isLive]);

  const run = async (mode: "run" | "plan" | "live", request: SqlRequest) => {
    if (running.current !== null || request.sql.trim() === "") return;
    setOutput({ kind: "running" });
    setWatched(mode === "live" ? request : null);
    if (mode === "live") return;
    running.current = new AbortController();
    const { signal } = running.current;
    try {
      if (mode === "plan")
        setOutput({ kind: "plan", ...(await call("plan", { sql: request.sql }, signal)) });
      else setOutput({ kind: "rows", request, response: await callOnce("sql", request, signal) });
    } catch (error) {
      setOutput({ kind: "error", error: error as Error });
    }
    running.current = null;
    onFinish();
  };
  const stop = () => {
    running.current?.abort();
    setWatched(null);
    if (output.kind === "running") setOutput({ kind: "none" });
  };
  return { output, isLive: watched !== null, run, stop };
}

export function SqlPage({ isShown }: { isShown: boolean }) {
  const [draft, setDraft] = useState({
    text: sessionStorage.getItem(DRAFT_KEY) ?? "",
    selected: "",
  });
  const [consistency, setConsistency] = useState<Consistency>("linearizable");
  const { data, reload } = useCall("schema", isShown ? {} : null);
  const { output, isLive, run, stop } = useRunner(isShown, reload);
  const isReadOnly = useRefusal("write") !== null;
  const schema = useMemo(
    () =>
      Object.fromEntries(
        data?.tables.map(({ name, columns }) => [name, columns.map((each) => each.name)]) ?? [],
      ),
    [data],
  );
  const onChange = (text: string, selected: string) => {
    setDraft({ text, selected });
    sessionStorage.setItem(DRAFT_KEY, text.length > DRAFT_CHARACTERS_MAX ? "" : text);
  };
  const request = { sql: draft.selected || draft.text, consistency };
  const isBusy = output.kind === "running";
  const isBlocked = isBusy || request.sql.trim() === "";
  const onRun = () => run(isLive ? "live" : "run", request);
  return (
    <div class="stack" hidden={!isShown}>
      <PageTitle title="SQL">
        {isReadOnly && <Badge tone="neutral">Read-only</Badge>}
        {isShown && <DatabaseChoice />}
      </PageTitle>
      <div class="card">
        <Editor text={draft.text} schema={schema} onChange={onChange} onRun={onRun} />
        <footer>
          <button
            type="button"
            class="button primary"
            disabled={isBlocked}
            onClick={({ detail: clicks }) => clicks < 2 && onRun()}
          >
            <Icon name="play" />
            {draft.selected ? "Run selection" : "Run"}
          </button>
          <button
            type="button"
            class="button"
            disabled={isBlocked}
            onClick={() => run("plan", request)}
          >
            Explain
          </button>
          <label title="Update the result whenever it changes">
            <input
              type="checkbox"
              checked={isLive}
              disabled={isBlocked && !isLive}
              onChange={() => (isLive ? stop() : run("live", request))}
            />
            Live
          </label>
          <ConsistencyChoice
            value={consistency}
            onChange={(value) => {
              setConsistency(value);
              if (isLive && output.kind === "rows")
                void run("live", { ...output.request, consistency: value });
            }}
          />
        </footer>
      </div>
      <SqlOutputCard output={output} isLive={isLive} stop={stop} />
    </div>
  );
}

function ConsistencyChoice(props: { value: Consistency; onChange: (value: Consistency) => void }) {
  return (
    <label class="push">
      <span class="muted">Consistency</span>
      <select
        value={props.value}
        onChange={(event) => props.onChange(event.currentTarget.value as Consistency)}
      >
        <option value="linearizable">Linearizable: all writes</option>
        <option value="session">Session: your own writes</option>
        <option value="stale">Stale: may lag behind</option>
      </select>
    </label>
  );
}
