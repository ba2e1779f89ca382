/**
 * Converts errors to the form that Prisma recognizes, so that a unique violation gets the code
 * P2002, for example.
 */

import { BalsaError, SqlError } from "../../../model/errors.ts";

/** A driver error, which Prisma identifies by its name and classifies by `cause.kind`. */
class DriverAdapterError extends Error {
  override readonly name = "DriverAdapterError";
  override readonly cause: object;
  /**
   * The Prisma error code. Prisma normally derives it from `cause`, but not for a failed commit.
   */
  readonly code: string | undefined;

  constructor({ code, message }: SqlError | BalsaError, cause: object, prismaCode?: string) {
    super(message);
    this.code = prismaCode;
    this.cause = { originalCode: code, originalMessage: message, ...cause };
  }
}

/**
 * Converts an error for Prisma. Cluster errors pass through unchanged unless Prisma has a matching
 * code.
 */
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
      return { kind: "UniqueConstraintViolation", ...parseConstraint(message) };
    case "SQLITE_CONSTRAINT_NOTNULL":
      return { kind: "NullConstraintViolation", constraint: parseConstraint(message).constraint };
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

/**
 * Parses "UNIQUE constraint failed: User.email, User.name". An expression index yields a single
 * field: "index 'lower_email'".
 */
function parseConstraint(message: string): {
  readonly constraint: object;
  readonly table: string | undefined;
} {
  const target = message.split("constraint failed: ")[1] ?? "";
  const columns = target.split(", ").map((column) => column.split("."));
  return {
    constraint: { fields: columns.map((parts) => parts.at(-1)) },
    table: columns[0]?.slice(0, -1).join(".") || undefined,
  };
}
