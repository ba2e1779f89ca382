/** The hooks that load data and run actions, and the context that all pages share. */

import { createContext } from "preact";
import { useContext, useEffect, useState } from "preact/hooks";
import type { ConsoleCalls, ConsoleSession } from "../protocol.ts";
import { call } from "./api.ts";

export const Session = createContext<ConsoleSession["role"]>("read");
/** Shows the result of an action in a corner of the page. */
export const Notify = createContext<(result: string | Error) => void>(() => {});

/** Explains why the user cannot use a control, or returns null. The server enforces the role. */
export function useRefusal(needed: ConsoleSession["role"]): string | null {
  const role = useContext(Session);
  const roles = ["read", "write", "admin"];
  if (roles.indexOf(role) >= roles.indexOf(needed)) return null;
  return `This requires the ${needed} role, and you have the ${role} role.`;
}

export function useIsVisible(): boolean {
  const [isVisible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = () => setVisible(!document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return isVisible;
}

export interface Loaded<Data> {
  /** The latest response to the current request. It stays if a later call fails. */
  readonly data: Data | null;
  readonly error: Error | null;
  readonly reload: () => void;
}

/**
 * Calls an endpoint when the request changes and, with `everyMs`, this long after each response. It
 * makes no calls while the tab is hidden or the request is null.
 */
export function useCall<Name extends keyof ConsoleCalls>(
  name: Name,
  request: ConsoleCalls[Name]["request"] | null,
  everyMs: number | null = null,
): Loaded<ConsoleCalls[Name]["response"]> {
  type State = Omit<Loaded<ConsoleCalls[Name]["response"]>, "reload"> & { key: string };
  const key = JSON.stringify(request);
  const empty: State = { key, data: null, error: null };
  const [state, setState] = useState(empty);
  const [round, setRound] = useState(0);
  const isVisible = useIsVisible();
  const reload = () => setRound((count) => count + 1);

  useEffect(() => {
    if (!isVisible || request === null) return;
    const abort = new AbortController();
    let timer = 0;
    const finish = (change: Partial<State>) => {
      if (abort.signal.aborted) return;
      setState((old) => ({ ...(old.key === key ? old : empty), ...change }));
      if (everyMs !== null) timer = window.setTimeout(reload, everyMs);
    };
    // A server that hangs must not leave old data on the screen as if it were current.
    const limit = everyMs === null ? [] : [AbortSignal.timeout(everyMs * 5)];
    call(name, request, AbortSignal.any([abort.signal, ...limit])).then(
      (data) => finish({ data, error: null }),
      (error) => finish({ error }),
    );
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [key, round, isVisible]);

  return { ...(state.key === key ? state : empty), reload };
}
