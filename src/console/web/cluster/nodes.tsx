/**
 * The nodes, as a diagram and as a list with their controls. A node keeps its place when its role
 * changes.
 */

import { formatBytes } from "../../../std/format-bytes.ts";
import type { ConsoleCluster, ConsoleNode, FaultAction } from "../../protocol.ts";
import { call } from "../api.ts";
import { Action } from "../ui/action.tsx";
import { capitalize, formatCount, formatDuration } from "../ui/format.ts";
import { Icon, type IconName } from "../ui/icon.tsx";
import { Badge, type Tone } from "../ui/layout.tsx";
import { nodeName } from "./history.ts";

function faultsOf({ playground }: ConsoleCluster, node: ConsoleNode) {
  return playground?.nodes.find(({ id }) => id === node.id);
}

function describe(cluster: ConsoleCluster, node: ConsoleNode): [string, Tone, IconName | null] {
  const faults = faultsOf(cluster, node);
  if (faults?.process === "stopped") return ["Down", "bad", "close"];
  if (faults?.process === "paused") return ["Paused", "warn", "pause"];
  if (node.state === null) return ["No answer", "bad", "alert"];
  if (cluster.leader?.id === node.id) return ["Leader", "leader", "crown"];
  const { role } = node.state;
  if (role === "leader") return ["Former leader", "warn", null];
  if (role === "blank") return ["Starting", "warn", null];
  if (role !== "follower") return [capitalize(role), role === "halted" ? "bad" : "warn", null];
  return [node.membership === "learner" ? "Learner" : "Follower", "accent", null];
}

export function Diagram({ cluster, isWriting }: { cluster: ConsoleCluster; isWriting: boolean }) {
  const { length } = cluster.nodes;
  const radius = length > 5 ? 20 : 32;
  const places = cluster.nodes.map((node, at) => {
    const angle = (2 * Math.PI * at) / length;
    const distance = length === 1 ? 0 : 108;
    const y = (length === 3 ? 180 : 155) - distance * Math.cos(angle);
    return { node, x: 150 + distance * Math.sin(angle), y };
  });
  const leads = ({ node }: (typeof places)[number]) => describe(cluster, node)[1] === "leader";
  const reaches = (from: ConsoleNode, to: ConsoleNode) =>
    from.state?.connected.includes(to.id ?? 0) && faultsOf(cluster, from)?.process !== "paused";
  const links = places.flatMap((one, at) =>
    places.slice(at + 1).map((other) => {
      const [from, to] = leads(other) ? [other, one] : [one, other];
      const isUp = reaches(from.node, to.node) && reaches(to.node, from.node);
      const d = `M${from.x} ${from.y}L${to.x} ${to.y}`;
      if (!isUp) return <path class="link broken" d={d} />;
      if (!leads(from)) return <path class="link" d={d} />;
      return (
        <g>
          <path class="link replicating" d={d} />
          {isWriting && <path class="flow" d={d} />}
        </g>
      );
    }),
  );
  return (
    <svg
      class="diagram"
      viewBox="0 0 300 320"
      role="img"
      aria-label="The nodes and their connections"
    >
      {links}
      {places.map(({ node, x, y }) => {
        const [label, tone] = describe(cluster, node);
        return (
          <g key={node.address} class={`node ${tone}`} transform={`translate(${x} ${y})`}>
            <circle class="halo" r={radius + 7} />
            <circle r={radius} />
            <text class="id">{node.id ?? "?"}</text>
            <text y={(y < 100 ? -1 : 1) * (radius + 19)}>
              {faultsOf(cluster, node)?.isolated && node.state ? "Isolated" : label}
            </text>
          </g>
        );
      })}
    </svg>
  );
}

interface Props {
  readonly cluster: ConsoleCluster;
  readonly node: ConsoleNode;
  readonly reload: () => void;
}

export function NodeRow({ cluster, node, reload }: Props) {
  const [label, tone, icon] = describe(cluster, node);
  const { state } = node;
  const note = state === null ? (node.error ?? "No answer") : state.unavailableReason;
  const isDown = faultsOf(cluster, node)?.process === "stopped";
  return (
    <li class="node-row" aria-label={nodeName(node)}>
      <div class="row">
        <h3>{nodeName(node)}</h3>
        <Badge tone={tone}>
          {icon && <Icon name={icon} />}
          {label}
        </Badge>
        {faultsOf(cluster, node)?.isolated && <Badge tone="warn">Isolated</Badge>}
        <code class="muted push">{node.address}</code>
      </div>
      {state !== null && (
        <dl class="facts">
          <Fact
            label="Lag"
            value={state.lagMs === null ? "unknown" : formatDuration(state.lagMs)}
          />
          <Fact label="Log entry" value={formatCount(state.appliedIndex)} />
          <Fact label="Database" value={formatBytes(state.databaseBytes)} />
          <Fact
            label="Disk free"
            value={state.disk ? formatBytes(state.disk.freeBytes) : "unknown"}
          />
        </dl>
      )}
      {note !== null && (
        <p class="facts muted">{isDown ? "The process is not running." : capitalize(note)}</p>
      )}
      <Controls cluster={cluster} node={node} reload={reload} />
    </li>
  );
}

function Fact({ label, value }: { label: string; value: string }) {
  return (
    <div>
      <dt>{label}</dt>
      <dd>{value}</dd>
    </div>
  );
}

const FAULTS: Record<FaultAction, [label: string, icon: IconName, hint: string]> = {
  kill: ["Kill", "close", "End the process at once, as in a crash"],
  restart: ["Restart", "restart", "Start the process again, with its data"],
  pause: ["Pause", "pause", "Freeze the process, like a machine that hangs"],
  resume: ["Resume", "play", "Let the process continue"],
  isolate: ["Isolate", "isolate", "Cut the network between this node and the others"],
  heal: ["Reconnect", "link", "Repair the network"],
};

function Controls({ cluster, node, reload }: Props) {
  const { id } = node;
  if (id === null) return null;
  const faults = faultsOf(cluster, node);
  const button = (action: FaultAction) => {
    const [label, icon, hint] = FAULTS[action];
    const run = () => call("fault", { node: id, action }).then(reload);
    const look = action === "kill" ? "small danger" : "small";
    return (
      <Action {...{ label, icon, hint, run }} subject={`node ${id}`} class={look} needs="admin" />
    );
  };
  const isUp = faults?.process !== "stopped";
  const canLead = describe(cluster, node)[0] === "Follower" && !faults?.isolated;
  return (
    <div class="row">
      {faults && button(isUp ? "kill" : "restart")}
      {faults && isUp && button(faults.process === "paused" ? "resume" : "pause")}
      {faults && (isUp || faults.isolated) && button(faults.isolated ? "heal" : "isolate")}
      {canLead && (
        <Action
          label="Make leader"
          subject={`(node ${id})`}
          icon="crown"
          needs="admin"
          warning={faults ? null : "Writes wait briefly while this node takes over the leadership."}
          run={() => call("transfer", { to: id }).then(reload)}
        />
      )}
    </div>
  );
}
