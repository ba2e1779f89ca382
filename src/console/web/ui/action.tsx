/** Buttons that do something on the server, and show its result. */

import { useContext, useState } from "preact/hooks";
import type { ConsoleSession } from "../../protocol.ts";
import { Notify, useRefusal } from "../hooks.ts";
import { Icon, type IconName } from "./icon.tsx";
import { Dialog } from "./layout.tsx";

interface Props {
  readonly label: string;
  /** Completes the label for screen readers, as in "Kill" and "node 2". */
  readonly subject?: string;
  readonly icon: IconName;
  readonly class?: string;
  readonly hint?: string;
  readonly needs?: ConsoleSession["role"];
  /** Consequences that the user must confirm first. */
  readonly warning?: string | null;
  /** If it resolves to a string, that is shown as a message. */
  readonly run: () => Promise<unknown>;
}

export function Action({ label, subject, icon, warning, ...props }: Props) {
  const [state, setState] = useState<"idle" | "asking" | "busy">("idle");
  const refusal = useRefusal(props.needs ?? "read");
  const notify = useContext(Notify);
  const name = subject === undefined ? label : `${label} ${subject}`;
  const run = async (event: Event) => {
    // Closing the dialog returns the focus to the button.
    (event.target as Element).closest(".confirm")?.closest("dialog")?.close();
    setState("busy");
    const result = await props.run().catch((error: Error) => error);
    if (typeof result === "string" || result instanceof Error) notify(result);
    setState("idle");
  };
  // A busy button is not `disabled`, because it would lose the keyboard focus.
  const press = (event: Event) => state === "idle" && (warning ? setState("asking") : run(event));
  return (
    <>
      <button
        type="button"
        class={`button ${props.class ?? "small"}`}
        aria-label={name}
        aria-disabled={state === "busy"}
        disabled={refusal !== null}
        title={refusal ?? props.hint}
        onClick={press}
      >
        <Icon name={icon} />
        {label}
      </button>
      {state === "asking" && (
        <Dialog
          title={`${name}?`}
          onClose={() => setState((old) => (old === "busy" ? old : "idle"))}
        >
          <p>{warning}</p>
          <button type="button" class="button primary push confirm" onClick={run}>
            Confirm
          </button>
        </Dialog>
      )}
    </>
  );
}

export function Copy({ text }: { text: string }) {
  const run = () => navigator.clipboard.writeText(text).then(() => "Copied.");
  return isSecureContext ? <Action label="Copy" icon="copy" class="small push" run={run} /> : null;
}
