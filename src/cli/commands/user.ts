/** `balsa user`: manages users, their roles and their API tokens. */

import { type Command, Option } from "commander";
import type { Role, UserStatus } from "../../client/index.ts";
import { formatAppUrl } from "../../client/options/url.ts";
import { Rotation } from "../../deploy/folder/rotation.ts";
import { serviceAddress } from "../../deploy/kubernetes/addresses.ts";
import { FIRST_ADMIN, ROLES } from "../../model/users.ts";
import { TlsCredentials } from "../../tls/credentials.ts";
import { hashToken } from "../../tls/token.ts";
import type { UserToken } from "../../wire/generated/messages.ts";
import { type ConnectionOptions, connectionOptions, withAdmin } from "../connection-options.ts";
import type { ContextOptions } from "../context.ts";
import { DAY_MS, parseInteger } from "../options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { formatTable } from "../table.ts";

interface TokenOptions extends ConnectionOptions, ContextOptions {
  readonly days?: number;
  readonly remove?: string;
  readonly printUrl?: boolean;
}

const HELP = `
Roles apply to all databases: read; write, which includes read; admin, which includes both.
A user logs in with a token, or with a certificate from balsa cert --client NAME. The user admin always exists.
Tokens and roles take effect on all nodes within a second. Nodes without TLS serve everyone.`;

export function define(user: Command, output: Output): void {
  user.description("add, list and remove users, and create their API tokens");
  user.addHelpText("after", HELP);
  const add = (name: string, description: string) =>
    connectionOptions(user.command(name).description(description), "for the whole command", 10_000);
  add("add", "add a user, or change an existing user's role")
    .argument("<name>", "letters, digits, dots, dashes and underscores")
    .addOption(new Option("--role <role>", "what the user may do").choices(ROLES).default("write"))
    .addOption(printUrlOption())
    .action((name: string, _options, command: Command) => addUser(name, command, output));
  add("remove", "remove a user and their tokens, and close their connections")
    .argument("<name>", "the user")
    .action(async (name: string, options: ConnectionOptions) => {
      await withAdmin(options, async (admin) => {
        findUser(await admin.users(), name);
        await admin.removeUser(name);
      });
      const what = name === FIRST_ADMIN ? `all tokens of ${name}` : `user ${name}`;
      output.out(`removed ${what}\n`);
    });
  add("token", "create an API token and print it once, or remove a token")
    .argument("<name>", "the user")
    .option("--days <n>", "days until the token expires (default: never)", parseInteger(1, 36_500))
    .addOption(printUrlOption().conflicts("remove"))
    .option("--remove <id>", "remove this token; balsa user list shows its id")
    .action(async (name: string, options: TokenOptions) => {
      if (options.remove === undefined) await createToken(name, options, output);
      else await removeToken(name, options.remove, options, output);
    });
  add("list", "list the users and their tokens")
    .option("--json", "print the result as JSON")
    .action(async (options: ConnectionOptions & { readonly json?: boolean }) => {
      const users = await withAdmin(options, (admin) => admin.users());
      output.out(options.json === true ? indentedJson(users) : formatUsers(users));
    });
}

async function addUser(name: string, command: Command, output: Output): Promise<void> {
  const options = command.opts<TokenOptions & { readonly role: Role }>();
  if (options.printUrl === true) readAuthority(options);
  const role = await withAdmin(options, async (admin) => {
    const isDefault = command.getOptionValueSource("role") === "default";
    const existing = isDefault ? (await admin.users()).find((user) => user.name === name) : null;
    if (!existing) await admin.addUser(name, options.role);
    return existing?.role ?? options.role;
  });
  const text = `user ${name} has the role ${role}\n`;
  if (options.printUrl === true) {
    output.err(text);
    return createToken(name, options, output);
  }
  output.out(text);
  output.err(`create a token with: balsa user token ${name}\n`);
}

async function createToken(name: string, options: TokenOptions, output: Output): Promise<void> {
  const expires = expiryAfter(options.days);
  if (options.printUrl !== true)
    return printToken(
      await withAdmin(options, (admin) => admin.addToken(name, expires)),
      options,
      output,
    );
  const ca = readAuthority(options);
  await withAdmin(options, async (admin) => {
    const service = serviceAddress(options.saved?.record ?? {});
    const { members } = await admin.leader();
    const endpoints =
      service === null ? members.flatMap(({ address }) => address ?? []) : [service];
    const token = await admin.addToken(name, expires);
    output.out(`${formatAppUrl(endpoints, token, ca)}\n`);
    noteToken(token, options, output);
  });
  output.err("keep it secret: it contains a token, and cannot be shown again\n");
}

function printUrlOption(): Option {
  const text = "print an app's connection URL, with a new token and the CA certificate";
  return new Option("--print-url", text);
}

/** Returns only the certificates of `--tls-ca`, in case its file also has a key. */
function readAuthority({ tlsCa }: ConnectionOptions): string {
  if (tlsCa !== undefined) return new TlsCredentials({ ca: tlsCa }).authorities;
  throw new CliError(EXIT.usage, "--print-url needs a cluster with TLS: use --context or --tls-ca");
}

export function expiryAfter(days: number | undefined): Date | undefined {
  return days === undefined ? undefined : new Date(Date.now() + days * DAY_MS);
}

/** Prints a new token. Only the token itself goes to stdout, so that scripts can capture it. */
export function printToken(token: string, options: ContextOptions, output: Output): void {
  output.out(`${token}\n`);
  noteToken(token, options, output);
  output.err("keep it secret: it is not stored and cannot be shown again. Use it as BALSA_TOKEN\n");
}

function noteToken(token: string, { saved }: ContextOptions, output: Output): void {
  if (saved !== undefined) new Rotation(saved.dir).noteToken(token);
  output.err(`created the token with the id ${tokenIdOf({ sha256: hashToken(token) })}\n`);
}

async function removeToken(
  name: string,
  id: string,
  options: ConnectionOptions,
  output: Output,
): Promise<void> {
  await withAdmin(options, async (admin) => {
    const found = findUser(await admin.users(), name).tokens.filter(({ sha256 }) =>
      sha256.startsWith(id),
    );
    const [token, ...more] = found;
    if (token === undefined || more.length > 0) {
      const problem = token === undefined ? "no token" : "several tokens";
      throw new CliError(EXIT.failed, `${name} has ${problem} ${id}: see balsa user list`);
    }
    await admin.removeToken(token.sha256);
  });
  output.out(`removed token ${id} of ${name}\n`);
}

function findUser(users: readonly UserStatus[], name: string): UserStatus {
  const found = users.find((user) => user.name === name);
  if (found !== undefined) return found;
  throw new CliError(EXIT.failed, `there is no user ${name}: see balsa user list`);
}

/** Number of hash digits shown as a token's id. */
const ID_DIGITS = 12;
const COLUMNS = ["USER", "ROLE", "TOKEN", "CREATED", "EXPIRES"];

export function formatUsers(users: readonly UserStatus[]): string[] {
  const rows = users.flatMap(({ name, role, tokens }) => {
    if (tokens.length === 0) return [[name, role, "-", "", ""]];
    return tokens.map((token) => [name, role, tokenIdOf(token), ...timesOf(token)]);
  });
  return formatTable(COLUMNS, rows);
}

export function tokenIdOf({ sha256 }: { readonly sha256: string }): string {
  return sha256.slice(0, ID_DIGITS);
}

/** Returns the cells of the columns CREATED and EXPIRES. */
export function timesOf(token: Pick<UserToken, "createdMs" | "expiresMs">): string[] {
  const created = `${new Date(token.createdMs).toISOString().slice(0, 19)}Z`;
  return [token.createdMs === 0 ? "unknown" : created, expiryText(token.expiresMs)];
}

function expiryText(expiresMs: number): string {
  if (expiresMs === 0) return "never";
  const day = new Date(expiresMs).toISOString().slice(0, 10);
  return expiresMs <= Date.now() ? `${day} (expired)` : day;
}
