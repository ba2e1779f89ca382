/** Prints the reference of the node options from their table. */

import { type NodeOption, OPTION_LIST } from "../../src/model/node-options.ts";

const INTRODUCTION = `# Node options

Generated from \`src/model/node-options.ts\` by \`make api\`.

\`balsa serve\` takes an option as a flag or as an environment variable, and a flag takes precedence.
[\`openNode\`](embedded.md#opennode) takes it under the name in the third column.
A cluster's [folder](../guides/change-cluster.md) sets it with \`balsa renew --set VARIABLE=VALUE\`, unless noted.`;

const PER_MACHINE = "`balsa install` sets it for each machine.";

export function printOptions(): string {
  const shown = OPTION_LIST.filter(({ group }) => group !== "hidden");
  const groups = [...new Set(shown.map(({ group }) => group))];
  const sections = groups.map((group) => {
    const rows = shown.filter((option) => option.group === group).map(printRow);
    const head =
      "| flag | variable | `openNode` | values | default | meaning |\n|---|---|---|---|---|---|";
    return `## ${group ?? "Identity, network and features"}\n\n${head}\n${rows.join("\n")}`;
  });
  return `${[INTRODUCTION, ...sections].join("\n\n")}\n`;
}

function printRow(option: NodeOption): string {
  const { name, long, variable, limit, help, details, scope, change } = option;
  const embedded = limit === undefined ? (option.isCommandOnly ? null : name) : `limits.${limit}`;
  const names = [long, variable, embedded].map((one) => (one === null ? "" : `\`${one}\``));
  const folder = scope === "machine" ? PER_MACHINE : change && `With a folder, ${change}.`;
  const meaning = [`${help}.`, details, folder].filter(Boolean).join(" ");
  return `| ${[...names, printValues(option), printAmount(option, option.default), meaning].join(" | ")} |`;
}

function printValues(option: NodeOption): string {
  const { type } = option;
  if ("min" in type) return `${printAmount(option, type.min)} to ${printAmount(option, type.max)}`;
  if (type.kind === "choice") return type.choices.join(", ");
  return type.kind === "switch" ? "on, off; a boolean for `openNode`" : type.kind;
}

function printAmount({ name, type }: NodeOption, value: NodeOption["default"]): string {
  if (type.kind === "switch") return value ? "on" : "off";
  if (typeof value !== "number") return `${value ?? ""}`;
  const isSize = name.includes("Bytes") && value > 0;
  const power = isSize ? [4, 3, 2, 1].find((each) => value % 1024 ** each === 0) : undefined;
  const figure = (value / 1024 ** (power ?? 0)).toLocaleString("en-US");
  return power === undefined ? figure : `${figure} ${"KMGT"[power - 1]}iB`;
}
