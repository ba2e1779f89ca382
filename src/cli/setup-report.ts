/** Connects the setup of a node, by `install` or `pod`, to the output and to Ctrl-C. */

import type { OnSetupEvent, SetupCaller } from "../deploy/setup-events.ts";
import { reportLost, reportRestore } from "./restore-report.ts";
import { type Finish, type Output, showEvents } from "./result.ts";
import { withInterrupt } from "./shutdown.ts";

/** @param finish receives the exit status of a rebuild, which fails if it has lost data */
export function setupCaller(output: Output, finish: Finish = () => {}): SetupCaller {
  const onEvent: OnSetupEvent = (event) => {
    if (event.kind === "step") return output.out(event.text);
    if (event.kind !== "restored") return showEvents(output)(event);
    reportRestore("rebuilt the data", event.restored, {}, output);
    finish(reportLost(event.restored, [], output));
  };
  return { onEvent, withSignal: withInterrupt };
}
