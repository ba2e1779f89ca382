/** The code blocks of a guide; guide.ts explains their kinds. */

import type { TestCluster } from "../../src/testing/cluster.ts";

export interface Block {
  readonly kind: "commands" | "file" | "output" | "other";
  readonly text: string;
}

export function blocksOf(page: string): Block[] {
  const blocks = page.matchAll(/(prints:\n\n)?^```(\w*)\n(.*?)^```$/gms);
  return [...blocks].map(([, prints, language, text = ""]) => {
    if (prints !== undefined) return { kind: "output", text };
    if (language === "sh") return { kind: "commands", text };
    return { kind: fileNameOf(text) === "" ? "other" : "file", text };
  });
}

/** The name in the comment on the first line; empty if there is none. */
export function fileNameOf(text: string): string {
  return /^(?:\/\/|#|--) ([\w./-]+\.\w+)\n/.exec(text)?.[1] ?? "";
}

/** Replaces the addresses of `npx balsa cluster` by those of this cluster. */
export function withEndpoints(text: string, cluster: TestCluster): string {
  return text.replaceAll(/127\.0\.0\.1:400([123])/g, (_, id) => cluster.node(Number(id)).endpoint);
}
