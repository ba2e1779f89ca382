/** Codecs for the log entries that a node proposes without its state machine. */

import type { ContentCodec, VerdictCodec } from "../../../ports/engine.ts";
import { decodeNodeAction, encodeNodeAction } from "../../../wire/log-codec.ts";

export const verdictCodec: VerdictCodec = {
  encode: (verdict, database) => encodeNodeAction({ kind: "verdict", verdict }, database),
};

export const contentCodec: ContentCodec = {
  encode: (content) => encodeNodeAction({ kind: "content", content }),
  read: ({ kind, payload }) => {
    try {
      const found = kind === "command" ? decodeNodeAction(payload) : null;
      return found?.kind === "content" ? found.content : null;
    } catch {
      // An entry that cannot be decoded fails when it is applied.
      return null;
    }
  },
};
