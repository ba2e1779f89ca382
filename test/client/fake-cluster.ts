/**
 * A cluster of scripted gRPC servers for testing the client without Raft or SQLite.
 *
 * The servers share their state and track sessions like real nodes. A test can make them refuse,
 * redirect, hang or disconnect.
 */

import {
  status as grpcStatus,
  type Metadata,
  Server,
  ServerCredentials,
  type ServerDuplexStream,
  type ServerUnaryCall,
  type sendUnaryData,
} from "@grpc/grpc-js";
import type { BalsaCode, Facts, Outcome } from "../../src/model/errors.ts";
import { StatusResponseCodec } from "../../src/wire/generated/codecs.ts";
import type { Request, StatusResponse } from "../../src/wire/generated/messages.ts";
import { BatchResultWriter, NOT_APPLIED, RowChunkWriter } from "../../src/wire/result-codec.ts";
import type { ResponseBody } from "../../src/wire/sql-codec.ts";
import {
  type BoundStatement,
  decodeBatch,
  decodeStatement,
} from "../../src/wire/statement-codec.ts";
import { CLUSTER_ID_KEY, metadataFor, NODE_KEY, TERMS_KEY } from "../../src/wire/status.ts";
import type { SqliteValue } from "../../src/wire/value-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { decodeClientFrame, encodeServerFrame } from "../support/data/sql-frames.ts";

export type Body<K extends Request["body"]["kind"]> = Extract<Request["body"], { kind: K }>;

/** The server end of a client's stream, which a test can control. */
export class FakeStream {
  readonly node: FakeNode;
  readonly #stream: ServerDuplexStream<Buffer, Buffer>;
  #isDropped = false;

  constructor(node: FakeNode, stream: ServerDuplexStream<Buffer, Buffer>) {
    this.node = node;
    this.#stream = stream;
  }

  send(id: number, body: ResponseBody): void {
    if (!this.#isDropped) this.#stream.write(encodeServerFrame([{ id, body }]));
  }

  fail(
    id: number,
    code: BalsaCode | `SQLITE_${string}`,
    options: { outcome?: Outcome; facts?: Facts; message?: string } = {},
  ): void {
    const { outcome = "not-applied", facts = {}, message = `scripted ${code}` } = options;
    this.send(id, {
      kind: "failure",
      failure: { code, message, outcome, statementIndex: 0, facts },
    });
  }

  raw(bytes: Buffer): void {
    this.#stream.write(bytes);
  }

  /** Breaks the stream with an error. */
  drop(): void {
    this.#isDropped = true;
    this.#stream.emit("error", { code: grpcStatus.UNAVAILABLE, details: "scripted break" });
  }
}

/** Answers the request, or returns false to fall back to the cluster's default behavior. */
export type Script = (request: Request, stream: FakeStream) => boolean;

export class FakeNode {
  readonly id: number;
  readonly cluster: FakeCluster;
  #server: Server | null = null;
  port = 0;
  /** All received requests, in order. */
  readonly received: Request[] = [];
  readonly streams = new Set<FakeStream>();
  statusAsked = 0;
  /** If true, the node accepts requests but never responds. */
  isFrozen = false;
  /** Whether new streams announce that the node answers a `TermRequest`. */
  reportsTerms = false;
  /** Fields to override in the node's status. */
  statusOverrides: Partial<StatusResponse> = {};
  script: Script = () => false;
  frames = 0;
  readonly requestsOfFrames: number[] = [];

  constructor(cluster: FakeCluster, id: number) {
    this.cluster = cluster;
    this.id = id;
  }

  get address(): string {
    return `127.0.0.1:${this.port}`;
  }

  of<K extends Request["body"]["kind"]>(kind: K): Body<K>[] {
    const bodies = this.received.map((request) => request.body);
    return bodies.filter((body): body is Body<K> => body.kind === kind);
  }

  async start(): Promise<void> {
    const server = new Server({ "grpc.max_receive_message_length": -1 });
    const same = (bytes: Buffer): Buffer => bytes;
    const method = { requestSerialize: same, requestDeserialize: same } as const;
    server.addService(
      {
        Connect: {
          ...method,
          path: "/balsa.v1.Sql/Connect",
          requestStream: true,
          responseStream: true,
          responseSerialize: same,
          responseDeserialize: same,
        },
        Status: {
          ...method,
          path: "/balsa.v1.Cluster/Status",
          requestStream: false,
          responseStream: false,
          responseSerialize: same,
          responseDeserialize: same,
        },
      },
      {
        Connect: (stream: ServerDuplexStream<Buffer, Buffer>) => {
          const node = this.#nodeFor(stream);
          if (node !== null) node.#onStream(stream, node === this ? "" : `${this.id},`);
          else stream.emit("error", { code: grpcStatus.UNAVAILABLE, details: "no relay" });
        },
        Status: (call: ServerUnaryCall<Buffer, Buffer>, answer: sendUnaryData<Buffer>) => {
          const node = this.#nodeFor(call) ?? this;
          node.statusAsked += 1;
          if (!node.isFrozen) answer(null, StatusResponseCodec.encode(node.#status()));
        },
      },
    );
    this.port = await new Promise<number>((resolve, reject) => {
      server.bindAsync(
        `127.0.0.1:${this.port}`,
        ServerCredentials.createInsecure(),
        (error, port) => (error === null ? resolve(port) : reject(error)),
      );
    });
    this.#server = server;
  }

  /** Breaks all connections and refuses new ones, like a killed process. */
  kill(): void {
    this.#server?.forceShutdown();
    this.#server = null;
    this.streams.clear();
  }

  /** Returns the node that should handle a call, or null if this node cannot relay it. */
  #nodeFor({ metadata }: { readonly metadata: Metadata }): FakeNode | null {
    const route = metadata.get(NODE_KEY).join("");
    if (route !== "leader" && !route.includes(",")) return this;
    return this.cluster.relays ? this.cluster.leader : null;
  }

  #onStream(stream: ServerDuplexStream<Buffer, Buffer>, relay: string): void {
    const fake = new FakeStream(this, stream);
    this.streams.add(fake);
    const metadata = metadataFor();
    metadata.set(CLUSTER_ID_KEY, this.cluster.id);
    metadata.set(NODE_KEY, `${relay}${this.id}`);
    if (this.reportsTerms) metadata.set(TERMS_KEY, "1");
    stream.sendMetadata(metadata);
    stream.on("data", (frame: Buffer) => {
      this.frames += 1;
      const requests = decodeClientFrame(frame);
      this.requestsOfFrames.push(requests.length);
      for (const request of requests) {
        this.received.push(request);
        if (this.isFrozen || this.script(request, fake)) continue;
        this.cluster.serve(request, fake);
      }
    });
    stream.on("end", () => stream.end());
    stream.on("error", () => this.streams.delete(fake));
    stream.on("close", () => this.streams.delete(fake));
    stream.on("cancelled", () => this.streams.delete(fake));
  }

  #status(): StatusResponse {
    const leader = this.cluster.leader;
    return {
      id: this.id,
      role: leader === this ? "leader" : "follower",
      term: this.cluster.term,
      leader: leader?.id ?? 0,
      leaderAddress: leader?.address,
      ownEngineVersion: "",
      settings: [],
      lastIndex: this.cluster.index,
      commitIndex: this.cluster.index,
      appliedIndex: this.cluster.index,
      lagMs: 0,
      databaseBytes: 4096,
      clusterId: this.cluster.id || undefined,
      version: "0",
      address: this.address,
      members: [],
      unavailableReason: undefined,
      pid: 1,
      configurationIndex: 0,
      highestId: 0,
      problems: [],
      archiveProblem: undefined,
      ...this.statusOverrides,
    };
  }
}

export class FakeCluster {
  /** Empty while the cluster is not formed. */
  id: string;
  readonly nodes: FakeNode[] = [];
  leader: FakeNode | null = null;
  /** Whether followers relay calls to the leader. */
  relays = false;
  term = 1;
  index = 0;
  /** The SQL of every executed write, in order. */
  readonly executed: string[] = [];
  /** The parameters of every executed write. */
  readonly args: BoundStatement["args"][] = [];
  readonly sessions = new Map<number, Map<number, { result: Buffer; index: number }>>();
  /** Rows that a read returns. */
  columns: string[] = ["n"];
  rows: SqliteValue[][] = [[1n]];
  /** Rows that a write returns. */
  returned: SqliteValue[][] = [];
  rowsInChunk = 2;
  #nextSession = 100;
  /** The position and remaining window of each query in progress. */
  readonly queries = new Map<string, { at: number; window: number; pump: () => void }>();

  constructor(id = "fake") {
    this.id = id;
  }

  /** @param ports the ports of the first nodes; the remaining nodes use any free port */
  async start(count: number, ports: readonly number[] = []): Promise<void> {
    for (let id = 1; id <= count; id += 1) {
      const node = new FakeNode(this, id);
      node.port = ports[id - 1] ?? 0;
      await node.start();
      this.nodes.push(node);
    }
    this.leader = this.nodes[0] ?? null;
  }

  get endpoints(): string[] {
    return this.nodes.map((node) => node.address);
  }

  node(at: number): FakeNode {
    const node = this.nodes[at];
    if (node === undefined) throw new Error(`no node ${at}`);
    return node;
  }

  lead(node: FakeNode | null): void {
    this.leader = node;
    this.term += 1;
  }

  stop(): void {
    for (const node of this.nodes) node.kill();
  }

  serve({ id, body }: Request, stream: FakeStream): void {
    const isWrite = body.kind === "execute" || body.kind === "openSession";
    if (isWrite && stream.node !== this.leader) {
      if (this.leader === null) stream.fail(id, "NO_LEADER");
      else stream.fail(id, "NOT_LEADER", { facts: { leader: this.leader.address } });
      return;
    }
    if (body.kind === "execute") this.#execute(id, body, stream);
    else if (body.kind === "query") this.#query(id, body, stream);
    else if (body.kind === "term")
      stream.send(id, { kind: "term", cluster: this.id, node: stream.node.id, term: this.term });
    else if (body.kind === "openSession") {
      this.#nextSession += 1;
      this.sessions.set(this.#nextSession, new Map());
      this.index += 1;
      stream.send(id, { kind: "openSession", session: this.#nextSession, index: this.index });
    } else this.#control(id, body, stream);
  }

  #execute(id: number, body: Body<"execute">, stream: FakeStream): void {
    const answer = this.apply(body);
    if (answer === null) stream.fail(id, "SESSION_EXPIRED");
    else stream.send(id, { kind: "execute", ...answer });
  }

  /**
   * Applies a write at most once per session and sequence number. Returns null if the session is
   * unknown.
   */
  apply(body: Body<"execute">): { result: Buffer; index: number } | null {
    const session = this.sessions.get(body.session);
    if (session === undefined) return null;
    const before = session.get(body.sequence);
    if (before !== undefined) return before;
    this.index += 1;
    if (body.resolveTransaction === true) {
      const notApplied = { result: Buffer.from(NOT_APPLIED), index: this.index };
      session.set(body.sequence, notApplied);
      return notApplied;
    }
    const { statements } = decodeBatch(body.batch);
    const writer = new BatchResultWriter();
    writer.start();
    for (const { sql, args } of statements) {
      this.executed.push(sql);
      this.args.push(args);
      writer.beginResult(headerOf(this.returned.length > 0 ? this.columns : []));
      for (const row of this.returned) writer.row(row);
      writer.endResult(1, this.executed.length);
    }
    const answer = { result: writer.finish(), index: this.index };
    session.set(body.sequence, answer);
    return answer;
  }

  #query(id: number, body: Body<"query">, stream: FakeStream): void {
    decodeStatement(body.statement);
    const key = `${stream.node.id}/${id}`;
    const writer = new RowChunkWriter();
    const query = {
      at: 0,
      window: body.window === 0 ? Number.POSITIVE_INFINITY : body.window,
      pump,
    };
    const { rows, rowsInChunk, columns, index, queries } = this;
    queries.set(key, query);
    pump();
    function pump(): void {
      while (query.window > 0 && queries.has(key)) {
        query.window -= 1;
        writer.start(headerOf(query.at === 0 ? columns : []));
        for (const row of rows.slice(query.at, query.at + rowsInChunk)) writer.row(row);
        query.at += rowsInChunk;
        const done = query.at >= rows.length;
        if (done) queries.delete(key);
        const chunk = writer.finish();
        stream.send(id, { kind: "query", chunk, done, node: stream.node.id, index, lagMs: 0 });
      }
    }
  }

  #control(id: number, body: Request["body"], stream: FakeStream): void {
    const key = `${stream.node.id}/${id}`;
    const query = this.queries.get(key);
    if (body.kind === "cancel") this.queries.delete(key);
    else if (body.kind === "fetch" && query !== undefined) {
      query.window += body.chunks;
      query.pump();
    }
  }
}

/** Polls a condition every few milliseconds, for at most five seconds. */
export async function until(condition: () => boolean): Promise<void> {
  const started = performance.now();
  while (!condition()) {
    if (performance.now() - started > 5_000) throw new Error("timed out waiting for the condition");
    await new Promise((resolve) => {
      setTimeout(resolve, 2);
    });
  }
}
