/** The main function of a file worker's process, which runs jobs until it is killed. */

import { deserialize, serialize } from "node:v8";
import Database from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { messageOf } from "../../std/error-message.ts";
import { skipSyncs } from "../../std/files.ts";
import { ChildChannel } from "../shared/ipc/child-channel.ts";
import { type ChildArguments, FROM_FILE_WORKER } from "../shared/ipc/pipe-messages.ts";
import { hooksBinary } from "../shared/sqlite/hooks-binary.ts";
import { pageDamage } from "../shared/sqlite/page-checksums.ts";
import { type JobError, type JobInput, type JobName, runJob } from "./file-jobs.ts";

interface Request {
  readonly name: JobName;
  readonly input: JobInput<JobName>;
}

/** Stops Balsa's code and SQLite from syncing files in this process. */
function skipAllSyncs(): void {
  const database = new Database(":memory:");
  // The types of better-sqlite3 lack the entry point.
  Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_scratch_init"]);
  database.close();
  skipSyncs();
}

export async function runFileWorker({ extensions, isScratch }: ChildArguments): Promise<never> {
  let mustSkipSyncs = isScratch === true;
  const requests: Request[] = [];
  const channel = new ChildChannel((_type, _id, payload) => requests.push(deserialize(payload)));
  channel.startWatchdog();
  channel.send(FROM_FILE_WORKER.ready, 0);
  const report = (progress: unknown) => {
    channel.send(FROM_FILE_WORKER.progress, 0, serialize(progress));
    channel.flush();
  };
  pageDamage.onFound = (damage) => channel.send(FROM_FILE_WORKER.damage, 0, serialize(damage));
  for (;;) {
    channel.receive();
    for (const { name, input } of requests.splice(0)) {
      try {
        // As part of a job, a missing binary is reported with its advice.
        if (mustSkipSyncs) skipAllSyncs();
        mustSkipSyncs = false;
        // Damage is reported even if the job has handled the error.
        const result = await runJob(name, input, extensions, report).finally(() =>
          pageDamage.take(),
        );
        channel.send(FROM_FILE_WORKER.done, 0, serialize(result));
      } catch (error) {
        const { code } = error as NodeJS.ErrnoException;
        const isBalsaError = error instanceof BalsaError;
        const failure: JobError = { message: messageOf(error), code, isBalsaError };
        channel.send(FROM_FILE_WORKER.failed, 0, serialize(failure));
      }
    }
  }
}
