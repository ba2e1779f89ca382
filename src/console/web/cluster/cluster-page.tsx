/**
 * The Cluster page. Its problems, and the number of failures that the cluster can survive, come
 * from the server.
 */

import type { ConsoleCluster, ConsoleProblem, SampleLoad } from "../../protocol.ts";
import { call } from "../api.ts";
import type { Loaded } from "../hooks.ts";
import { Action } from "../ui/action.tsx";
import { capitalize, formatCount, formatDuration, formatTime, plural } from "../ui/format.ts";
import { Await, Badge, Card, Empty, Notice, PageTitle, Scroll, Stat } from "../ui/layout.tsx";
import { Chart } from "./chart.tsx";
import type { ClusterHistory } from "./history.ts";
import { Diagram, NodeRow } from "./nodes.tsx";

export function ClusterPage(props: { cluster: Loaded<ConsoleCluster>; history: ClusterHistory }) {
  const { history } = props;
  const { data, error, reload } = props.cluster;
  const load = data?.playground?.load;
  return (
    <>
      <PageTitle title="Cluster">
        {data && !error && <HealthBadge problems={data.problems} />}
        {load && <LoadButton load={load} reload={reload} />}
      </PageTitle>
      <Await of={props.cluster}>
        {(cluster) => (
          <>
            <Summary cluster={cluster} />
            {load?.error && <Notice tone="warn">The sample load cannot write: {load.error}</Notice>}
            <div class="cluster">
              <section class="card topology" aria-label="Nodes">
                <Diagram cluster={cluster} isWriting={!error && !!history.points.at(-1)?.writes} />
                <ul>
                  {cluster.nodes.map((node) => (
                    <NodeRow key={node.address} cluster={cluster} node={node} reload={reload} />
                  ))}
                </ul>
              </section>
              <Timeline history={history} />
              <Chart
                title="Requests/s"
                history={history}
                lines={[
                  { key: "writes", label: "Writes", tone: "accent" },
                  { key: "reads", label: "Reads", tone: "second" },
                ]}
              />
              <Chart
                title="Write latency, ms"
                history={history}
                lines={[
                  { key: "median", label: "p50", tone: "accent" },
                  { key: "p99", label: "p99", tone: "second" },
                ]}
              />
              <Problems problems={cluster.problems} />
            </div>
          </>
        )}
      </Await>
    </>
  );
}

function LoadButton({ load: { running }, reload }: { load: SampleLoad; reload: () => void }) {
  return (
    <div class="row push">
      {!running && <span class="muted">Start the load, then kill the leader.</span>}
      <Action
        label={running ? "Stop sample load" : "Start sample load"}
        icon={running ? "stop" : "play"}
        class={running ? "" : "primary"}
        needs="admin"
        run={() => call("load", { running: !running }).then(reload)}
      />
    </div>
  );
}

function HealthBadge({ problems }: { problems: ConsoleProblem[] }) {
  const critical = problems.filter(({ severity }) => severity === "critical").length;
  if (critical > 0) return <Badge tone="bad">{plural(critical, "critical problem")}</Badge>;
  if (problems.length > 0) return <Badge tone="warn">{plural(problems.length, "warning")}</Badge>;
  return <Badge tone="good">Healthy</Badge>;
}

function Summary({ cluster: { leader, nodes, canLose, playground } }: { cluster: ConsoleCluster }) {
  const load = playground?.load;
  return (
    <dl class="card stats">
      <Stat label="Leader" tone={leader ? "leader" : "bad"}>
        {leader ? `Node ${leader.id}` : "None"} {leader && <small>term {leader.term}</small>}
      </Stat>
      <Stat label="Responding">
        {nodes.filter(({ state }) => state !== null).length}{" "}
        <small>of {plural(nodes.length, "node")}</small>
      </Stat>
      <Stat label="Can survive">
        {canLose} <small>more {canLose === 1 ? "failure" : "failures"}</small>
      </Stat>
      {load && (
        <>
          <Stat label="Confirmed writes">
            {formatCount(load.acknowledged)}{" "}
            {load.failed > 0 && <small>{formatCount(load.failed)} failed</small>}
          </Stat>
          <Stat label="Lost writes" tone={load.lost > 0 ? "bad" : load.checked > 0 ? "good" : null}>
            {load.checked > 0 ? formatCount(load.lost) : "–"}
          </Stat>
          <Stat label="Longest pause">
            {load.running ? formatDuration(load.longestPauseMs) : "–"}{" "}
            {load.running && <small>in 30 s</small>}
          </Stat>
        </>
      )}
    </dl>
  );
}

function Timeline({ history }: { history: ClusterHistory }) {
  return (
    <Card title="What happened" class="timeline">
      <Scroll>
        <ol aria-live="polite">
          {history.events.map(({ id, atMs, story: [tone, title, detail] }) => (
            <li key={id} class={tone}>
              <time>{formatTime(atMs)}</time>
              <strong>{title}</strong>
              <p class="muted">{detail}</p>
            </li>
          ))}
        </ol>
      </Scroll>
    </Card>
  );
}

function Problems({ problems }: { problems: ConsoleProblem[] }) {
  return (
    <Card title="Problems" class="problems">
      <Scroll>
        {problems.length === 0 && (
          <Empty icon="check" title="No problems">
            <code>balsa status</code> has nothing to report.
          </Empty>
        )}
        {problems.map(({ code, severity, message, fix, runbook }) => (
          <div class="problem">
            <div class="row">
              <Badge tone={severity === "critical" ? "bad" : "warn"}>{capitalize(severity)}</Badge>
              <code>{code}</code>
            </div>
            <p>{capitalize(message)}</p>
            <details>
              <summary>How to fix it</summary>
              <p>{capitalize(fix)}</p>
              <code class="muted">{runbook}</code>
            </details>
          </div>
        ))}
      </Scroll>
    </Card>
  );
}
