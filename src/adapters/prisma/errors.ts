/** Converts errors to those that Prisma recognizes, so that a unique violation has the code P2002. */

import { BalsaError, SqlError } from "../../model/errors.ts";

/** What Prisma's client looks for: an error with this name, and its kind in `cause`. */
class DriverAdapterError extends Error {
  override readonly name = "DriverAdapterError";
  override readonly cause: object;
  /** Prisma derives its code from `cause`, but not when a commit has failed. */
  readonly code: string | undefined;

  constructor({ code, message }: SqlError | BalsaError, cause: object, prismaCode?: string) {
    super(message);
    this.code = prismaCode;
    this.cause = { originalCode: code, originalMessage: message, ...cause };
  }
}

/** Errors of the cluster stay as they are, unless Prisma has a code for them. */
export function toPrismaError(error: unknown): unknown {
  if (error instanceof SqlError) return new DriverAdapterError(error, causeOf(error));
  if (error instanceof BalsaError && error.code === "TRANSACTION_ABORTED") {
    return new DriverAdapterError(error, { kind: "TransactionWriteConflict" }, "P2034");
  }
  return error;
}

function causeOf({ code, message }: SqlError): object {
  switch (code) {
    case "SQLITE_CONSTRAINT_UNIQUE":
    case "SQLITE_CONSTRAINT_PRIMARYKEY":
      return { kind: "UniqueConstraintViolation", ...placeOf(message) };
    case "SQLITE_CONSTRAINT_NOTNULL":
      return { kind: "NullConstraintViolation", constraint: placeOf(message).constraint };
    // RESTRICT is enforced by a trigger.
    case "SQLITE_CONSTRAINT_FOREIGNKEY":
    case "SQLITE_CONSTRAINT_TRIGGER":
      return { kind: "ForeignKeyConstraintViolation", constraint: { foreignKey: {} } };
  }
  const [, table] = /^no such table: (.*)/.exec(message) ?? [];
  if (table !== undefined) return { kind: "TableDoesNotExist", table };
  const [, column] = /(?:^no such column: |has no column named )(.*)/.exec(message) ?? [];
  if (column !== undefined) return { kind: "ColumnNotFound", column };
  return { kind: "sqlite", extendedCode: 1, message };
}

/** Parses "UNIQUE constraint failed: User.email, User.name". An index on an expression is one field: "index 'lower_email'". */
function placeOf(message: string): {
  readonly constraint: object;
  readonly table: string | undefined;
} {
  const place = message.split("constraint failed: ")[1] ?? "";
  const columns = place.split(", ").map((column) => column.split("."));
  return {
    constraint: { fields: columns.map((parts) => parts.at(-1)) },
    table: columns[0]?.slice(0, -1).join(".") || undefined,
  };
}
