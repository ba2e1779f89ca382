/**
 * The entry point of the page. It asks for a token if the cluster needs one, and then shows the
 * console.
 */

import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { ConsoleSession } from "../protocol.ts";
import { call, TOKEN_KEY, UNAUTHENTICATED } from "./api.ts";
import { Brand, Shell } from "./shell.tsx";
import { ErrorNotice, Loading } from "./ui/layout.tsx";
import { restoreTheme } from "./ui/theme.ts";

type State =
  | { kind: "loading" }
  | { kind: "failed"; error: Error }
  | { kind: "signed-out"; error: Error | null }
  | { kind: "signed-in"; session: ConsoleSession };

function App() {
  const [state, setState] = useState<State>({ kind: "loading" });
  const connect = () =>
    call("session", {}).then(
      (session) => setState({ kind: "signed-in", session }),
      (error) => error.facts.code === "UNAUTHENTICATED" || setState({ kind: "failed", error }),
    );
  useEffect(() => {
    addEventListener(UNAUTHENTICATED, (event) => {
      const error = sessionStorage.getItem(TOKEN_KEY) && (event as CustomEvent).detail;
      sessionStorage.removeItem(TOKEN_KEY);
      setState((old) =>
        old.kind === "signed-out" && !error ? old : { kind: "signed-out", error },
      );
    });
    void connect();
  }, []);

  if (state.kind === "signed-in") return <Shell session={state.session} />;
  return (
    <main class="sign-in">
      <div class="card stack">
        <Brand />
        {state.kind === "loading" && <Loading />}
        {state.kind === "signed-out" && <SignIn connect={connect} />}
        {"error" in state && state.error && <ErrorNotice error={state.error} />}
        {state.kind === "failed" && (
          <button type="button" class="button" onClick={connect}>
            Try again
          </button>
        )}
      </div>
    </main>
  );
}

function SignIn({ connect }: { connect: () => Promise<unknown> }) {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const token = new FormData(event.target as HTMLFormElement).get("token");
    sessionStorage.setItem(TOKEN_KEY, `${token}`.trim());
    void connect();
  };
  return (
    <form class="stack" onSubmit={submit}>
      <div>
        <h1>Sign in</h1>
        <p class="muted">This cluster requires a token. It is kept until you close this tab.</p>
      </div>
      <label>
        Token
        <input class="field" name="token" type="password" pattern="\s*[!-~]+\s*" required />
      </label>
      <button type="submit" class="button primary">
        Sign in
      </button>
      <p class="muted">
        To create one, run <code>balsa user token NAME</code>.
      </p>
    </form>
  );
}

restoreTheme();
render(<App />, document.body);
