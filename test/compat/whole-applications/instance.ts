/**
 * The description of an application, and an instance of it with its own folder, port and processes.
 */

import { ok } from "node:assert";
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdirSync, openSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

const TIMEOUT_MS = 600_000;
const POLL_MS = 500;

export const ADMIN = { email: "admin@example.com", password: "Balsa-compat-1" };

export interface WholeApplication {
  readonly name: string;
  /** Its packages, or a function that installs it for a Node binary and returns the directory. */
  readonly packages: readonly string[] | ((node: string) => Promise<string>);
  /** Where its version of `sqlite3` expects the compiled addon, relative to node_modules. */
  readonly addon?: string;
  /** The database file, relative to the instance's folder. */
  readonly file: string;
  /** The file that its installer copies, relative to node_modules. */
  readonly template?: string;
  readonly editsSchema?: boolean;
  /** Whether to also move the control's file to the cluster, as in docs/guides/applications.md. */
  readonly isInGuide?: boolean;
  /** Matches `table.column` if it holds times or random values. Only their types are compared. */
  readonly varying: RegExp;
  /**
   * Matches the random parts of other values, in a row that is written as `table: column=value …`.
   */
  readonly random?: RegExp;
  /** Tables whose number of rows depends on the clock. Only their schema is compared. */
  readonly timed?: readonly string[];
  /** Starts the server and signs in. A new instance is installed first. */
  start(instance: Instance, isNew: boolean): Promise<ApplicationApi>;
}

export interface ApplicationApi {
  /** Stores a name, with at least one transaction. */
  add(name: string): Promise<unknown>;
  list(): Promise<string[]>;
  /** Edits and deletes data, or runs the application's housekeeping. */
  finish(names: readonly string[]): Promise<unknown>;
}

export interface InstanceOptions {
  readonly node: string;
  readonly modules: string;
  readonly dir: string;
  /** The first of two free ports. */
  readonly port: number;
  readonly execArgv?: string[];
  readonly env?: NodeJS.ProcessEnv;
  readonly onMessage?: (message: unknown, child: ChildProcess) => void;
}

export class Instance {
  readonly options: InstanceOptions;
  readonly url: string;
  readonly headers: Record<string, string> = {};
  #child: ChildProcess | undefined;
  #exited: Promise<unknown> | undefined;

  constructor(options: InstanceOptions) {
    this.options = options;
    this.url = `http://127.0.0.1:${options.port}`;
    this.write("output.log", "");
  }

  get log(): string {
    return readFileSync(join(this.options.dir, "output.log"), "utf8");
  }

  write(file: string, content: string | object): void {
    const path = join(this.options.dir, file);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, typeof content === "string" ? content : JSON.stringify(content));
  }

  /** @param command a script in node_modules, or ./SCRIPT in the folder, and its arguments */
  spawn(command: string, variables: NodeJS.ProcessEnv): void {
    const { node, modules, dir, execArgv = [], env, onMessage } = this.options;
    const [script = "", ...args] = command.split(" ");
    const log = openSync(join(dir, "output.log"), "a");
    const PATH = `${dirname(node)}:${process.env["PATH"]}`;
    const child = fork(join(script.startsWith("./") ? dir : modules, script), args, {
      cwd: dir,
      execPath: node,
      execArgv,
      stdio: ["ignore", log, log, "ipc"],
      timeout: TIMEOUT_MS,
      killSignal: "SIGKILL",
      env: { PATH, HOME: dir, NODE_ENV: "production", ...variables, ...env },
    });
    closeSync(log);
    this.#child = child.on("message", (message) => onMessage?.(message, child));
    this.#exited = once(child, "exit");
  }

  async run(command: string, variables: NodeJS.ProcessEnv): Promise<void> {
    this.spawn(command, variables);
    await this.#exited;
    ok(this.#child?.exitCode === 0, `${command} failed`);
  }

  /** Polls for as long as the process runs. */
  async until(what: string, isDone: () => boolean | Promise<boolean>): Promise<void> {
    while (!(await isDone())) {
      ok(
        this.#child?.exitCode === null && this.#child.signalCode === null,
        `the process ended before ${what}`,
      );
      await sleep(POLL_MS);
    }
  }

  logged(text: string): Promise<void> {
    return this.until(`it logged "${text}"`, () => this.log.includes(text));
  }

  /** Sends a request such as "GET /items" once, and keeps its cookie. @throws unless it succeeds */
  async request<T>(route: string, body?: object): Promise<T> {
    const [method = "", path] = route.split(" ");
    const isForm = body instanceof FormData;
    const type = isForm ? {} : { "content-type": "application/json" };
    // On a busy machine, the server may close an idle connection just as it is reused.
    const headers = { ...this.headers, ...type, connection: "close" };
    const response = await fetch(this.url + path, {
      method,
      headers,
      body: isForm ? body : JSON.stringify(body),
    });
    const text = await response.text();
    ok(response.ok, `${route} returned ${response.status}: ${text}`);
    const cookie = response.headers.get("set-cookie")?.split(";")[0];
    if (cookie !== undefined) this.headers["cookie"] = cookie;
    const isJson = response.headers.get("content-type")?.includes("json");
    return JSON.parse((isJson && text) || "null");
  }

  async stop(): Promise<void> {
    this.#child?.kill();
    await this.#exited;
  }
}
