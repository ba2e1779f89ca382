/**
 * Runs SeaweedFS from conda-forge as an S3 server for tests. It listens on free loopback ports and
 * verifies signatures.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { until } from "../../cli/command.ts";
import { installFromConda } from "./conda.ts";

export const S3_KEY = "test-access-key";
export const S3_SECRET = "test-secret-key";
/** Another pair of keys, for rotations. */
export const S3_SECOND_KEY = "second-access-key";
export const S3_SECOND_SECRET = "second-secret-key";

export class S3Server {
  readonly endpoint: string;
  readonly secureEndpoint: string;
  readonly #child: ChildProcess;

  private constructor(port: number, child: ChildProcess) {
    this.endpoint = `http://127.0.0.1:${port + 3}`;
    this.secureEndpoint = `https://127.0.0.1:${port + 5}`;
    this.#child = child;
  }

  /**
   * Downloads the server into `home`, where it also keeps its data.
   * @param tls the files of a certificate for 127.0.0.1, with which `secureEndpoint` is served
   */
  static async start(home: string, tls?: { cert: string; key: string }): Promise<S3Server> {
    const program = join(await installFromConda(join(home, "program"), "seaweedfs=4.18"), "weed");
    const dir = join(home, "data");
    mkdirSync(dir, { recursive: true });
    const credentials = [
      { accessKey: S3_KEY, secretKey: S3_SECRET },
      { accessKey: S3_SECOND_KEY, secretKey: S3_SECOND_SECRET },
    ];
    const identities = [{ name: "test", credentials, actions: ["Admin", "Read", "Write", "List"] }];
    const config = join(dir, "s3.json");
    writeFileSync(config, JSON.stringify({ identities }));
    // Each of the four services also listens on a second port, 10,000 higher.
    const port = await freePorts(6);
    const argv = [
      "server",
      ...[`-dir=${dir}`, "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-volume.max=50"],
      ...[`-master.port=${port}`, `-volume.port=${port + 1}`, `-filer.port=${port + 2}`],
      ...["-s3", `-s3.port=${port + 3}`, `-s3.port.iceberg=${port + 4}`, `-s3.config=${config}`],
      "-master.volumeSizeLimitMB=64",
      ...(tls
        ? [`-s3.port.https=${port + 5}`, `-s3.cert.file=${tls.cert}`, `-s3.key.file=${tls.key}`]
        : []),
    ];
    const child = spawn(program, argv, { stdio: "ignore" });
    const server = new S3Server(port, child);
    const answers = () =>
      fetch(server.endpoint).then(
        ({ status }) => status === 403,
        () => false,
      );
    await until(answers, () => `the S3 server does not start: ${existsSync(program)}`, 120_000);
    return server;
  }

  async stop(): Promise<void> {
    const ended = new Promise((resolve) => this.#child.once("close", resolve));
    this.#child.kill("SIGKILL");
    await ended;
  }
}
