/** Refuses the uses of the old `db_blob_value` that statement/old-blob-view.ts cannot correct. */

import { BLOB_VIEW, BLOB_VIEW_NAME, OLD_BYTES_MAX } from "../../../model/blob-view.ts";
import { BalsaError } from "../../../model/errors.ts";
import { type Instruction, programOf } from "../statement/bytecode.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";

const LARGE_BLOB = `SELECT 1 FROM main.db_blob WHERE size > ${OLD_BYTES_MAX} LIMIT 1`;
const NUMBER = /\b\d\w*/g;

const loadsLimit = ({ opcode, p1 }: Instruction) =>
  opcode === "Integer" && Number(p1) === OLD_BYTES_MAX;
/** Changes the limit in any spelling, such as 0x600000. */
const avoidLimit = (number: string) =>
  Number(number.replaceAll("_", "")) === OLD_BYTES_MAX ? `${OLD_BYTES_MAX + 1}` : number;

/** @throws BalsaError REFUSED if the statement could read NULL instead of a blob's bytes */
export function refuseOldBlobData(prepared: PreparedStatement): void {
  if (!prepared.mayReadOldBlobData) return;
  const { database, source } = prepared.statement;
  // Only the view's `data` loads its limit, once the statement's own uses of that number are gone.
  const program = programOf(database, prepared, source.replace(NUMBER, avoidLimit));
  prepared.mayReadOldBlobData = program.some(loadsLimit);
  if (!prepared.mayReadOldBlobData || database.prepare(LARGE_BLOB).get() === undefined) return;
  throw new BalsaError(
    "REFUSED",
    `this database has the view ${BLOB_VIEW_NAME} from before Balsa 0.5.0, which gives NULL for ` +
      "blobs above 6 MiB: upload any blob with a current client, which replaces the view, or run " +
      `DROP VIEW ${BLOB_VIEW_NAME}; ${BLOB_VIEW}`,
  );
}
