/** Logs the refusals of an application's statements, because it may swallow their errors. */

import { BalsaError } from "../../model/errors.ts";
import { log } from "./messages.ts";

/** Awaits a statement, and logs why if it is refused. */
export async function checked<T>(running: Promise<T>): Promise<T> {
  try {
    return await running;
  } catch (error) {
    if (error instanceof BalsaError && error.code === "REFUSED")
      log(`a statement was refused: ${error.message}`);
    throw error;
  }
}
