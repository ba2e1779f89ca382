/** A cluster's users, with their roles and API tokens. They are replicated as cluster settings. */

import type { UsersResponse } from "../wire/generated/messages.ts";
import { type DatabaseToken, databaseOfUser, databaseUser } from "./database-tokens.ts";
import { type Failure, failure } from "./errors.ts";

/**
 * The roles. Each includes the permissions of the roles before it, and applies to all databases.
 */
export const ROLES = ["read", "write", "admin"] as const;
export type Role = (typeof ROLES)[number];

/**
 * The built-in administrator, which always exists. A new certificate for this user can be issued at
 * any time with the CA key.
 */
export const FIRST_ADMIN = "admin";

/**
 * The user of a node's own requests, and of callers that needed no credentials. It is stored, so it
 * must not change.
 */
export const ANONYMOUS = "";

export interface TokenRecord {
  readonly user: string;
  /** The expiry time in milliseconds since 1970, or 0 if the token never expires. */
  readonly expiresMs: number;
  /** The log time at which the token was added. It is absent if that was not recorded. */
  readonly createdMs?: number;
}

export interface Users {
  readonly roles: { readonly [user: string]: Role };
  /** Tokens keyed by their hex SHA-256. */
  readonly tokens: { readonly [sha256: string]: TokenRecord };
  /**
   * How many tokens of single databases have been revoked. It is absent until the first such token
   * is added.
   */
  readonly revocations?: number;
}

export const NO_USERS: Users = { roles: {}, tokens: {} };

const USERS_MAX = 1_000;
const TOKENS_MAX = 2_000;
const NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$/;
const USER_SETTING = "user.";
export const TOKEN_SETTING = "token.";

function isUserName(name: string): boolean {
  return NAME.test(name);
}

function isRole(text: string): text is Role {
  return (ROLES as readonly string[]).includes(text);
}

export function includesRole(own: Role, needed: Role): boolean {
  return ROLES.indexOf(own) >= ROLES.indexOf(needed);
}

export function permissionDenied(user: string, needed: Role): Failure {
  const database = databaseOfUser(user);
  const message =
    database === null
      ? `user ${user} needs the role ${needed} for this request (balsa user add ${user} --role ${needed})`
      : `the token needs the role ${needed} for this request (balsa database token ${database} --role ${needed})`;
  return failure("PERMISSION_DENIED", message, "not-applied", { user, needed });
}

/** Returns a user's role, or null if there is no such user. */
export function roleOf({ roles }: Users, user: string): Role | null {
  if (user === FIRST_ADMIN) return "admin";
  return Object.hasOwn(roles, user) ? (roles[user] as Role) : null;
}

/** Lists the users, without the built-in administrator, and all users' tokens. */
export function listUsers({ roles, tokens }: Users): UsersResponse {
  return {
    users: Object.entries(roles).map(([name, role]) => ({ name, role })),
    tokens: Object.entries(tokens).map(([sha256, token]) => ({ sha256, createdMs: 0, ...token })),
  };
}

/** Gives each user of a list their tokens, adds the built-in administrator, and sorts by name. */
export function groupTokens({ users, tokens }: UsersResponse) {
  const listed = [{ name: FIRST_ADMIN, role: "admin" }, ...users].map(({ name, role }) => ({
    name,
    role: role as Role,
    tokens: tokens.filter(({ user }) => user === name),
  }));
  return listed.sort((one, other) => (one.name < other.name ? -1 : 1));
}

/** Returns a token's user, or null if the token is unknown or has expired. */
export function userOfToken({ tokens }: Users, sha256: string, nowMs: number): string | null {
  const token = Object.hasOwn(tokens, sha256) ? tokens[sha256] : undefined;
  return token === undefined || isExpired(token, nowMs) ? null : token.user;
}

export function isExpired({ expiresMs }: Pick<TokenRecord, "expiresMs">, nowMs: number): boolean {
  return expiresMs !== 0 && expiresMs <= nowMs;
}

/**
 * Builds the setting change that adds a user or changes their role. A null role removes the user
 * and their tokens.
 */
export function userSetting(user: string, role: Role | null) {
  return { name: USER_SETTING + user, value: role ?? "" };
}

/** Builds the setting change that adds a token, or removes the token if `token` is null. */
export function tokenSetting(sha256: string, token: TokenRecord | null) {
  const value = token === null ? "" : `${token.user} ${token.expiresMs}`;
  return { name: TOKEN_SETTING + sha256, value };
}

/**
 * Builds the setting change that adds a token for one database. It is removed like a user's token.
 */
export function databaseTokenSetting(token: Omit<DatabaseToken, "createdMs">) {
  const { sha256, database, role, expiresMs } = token;
  return { name: TOKEN_SETTING + sha256, value: `${databaseUser(database)} ${expiresMs} ${role}` };
}

/** Whether these parts of a setting are a valid hash and expiry time. */
export function isTokenRecord(sha256: string, expires: string): boolean {
  return /^[0-9a-f]{64}$/.test(sha256) && /^\d{1,15}$/.test(expires);
}

export function isUsersSetting(name: string): boolean {
  return name.startsWith(USER_SETTING) || name.startsWith(TOKEN_SETTING);
}

export function addsToken(name: string, value: string): boolean {
  return name.startsWith(TOKEN_SETTING) && value !== "";
}

/** Whether a setting removes a user or a token, or lowers a user's role. */
export function revokesAccess(users: Users, name: string, value: string): boolean {
  if (value === "") return isUsersSetting(name);
  const before = name.startsWith(USER_SETTING) && roleOf(users, name.slice(USER_SETTING.length));
  return typeof before === "string" && isRole(value) && !includesRole(value, before);
}

/**
 * Applies a user or token setting.
 * @param createdMs the creation time of a new token, or 0 to record none
 * @returns the new users, or an error message, which is never replicated
 */
export function withUsersSetting(
  users: Users,
  name: string,
  value: string,
  createdMs: number,
): Users | string {
  if (name.startsWith(USER_SETTING)) return withUser(users, name.slice(USER_SETTING.length), value);
  return withToken(users, name.slice(TOKEN_SETTING.length), value, createdMs);
}

function withUser(users: Users, user: string, role: string): Users | string {
  const { [user]: _, ...others } = users.roles;
  if (role === "") {
    const left = Object.entries(users.tokens).filter(([, token]) => token.user !== user);
    return { ...users, roles: others, tokens: Object.fromEntries(left) };
  }
  if (!isUserName(user)) {
    const rule =
      "1 to 64 letters, digits, dots, dashes and underscores, starting with a letter or digit";
    return `"${user}" is not a valid user name; use ${rule}`;
  }
  if (!isRole(role)) return `"${role}" is not a role; the roles are ${ROLES.join(", ")}`;
  if (user === FIRST_ADMIN) return `${user} always exists and is always an administrator`;
  if (Object.keys(others).length >= USERS_MAX)
    return `the limit of ${USERS_MAX} users has been reached; remove one first`;
  return { ...users, roles: { ...others, [user]: role } };
}

function withToken(users: Users, sha256: string, value: string, createdMs: number): Users | string {
  const { [sha256]: before, ...others } = users.tokens;
  if (value === "") return { ...users, tokens: others };
  const [user = "", expires = ""] = value.split(" ");
  if (!isTokenRecord(sha256, expires)) return "a token requires a SHA-256 hash and an expiry time";
  if (roleOf(users, user) === null) return `there is no user ${user}: add it with balsa user add`;
  if (Object.keys(others).length >= TOKENS_MAX) {
    return `the limit of ${TOKENS_MAX} tokens has been reached; remove one with balsa user token --remove`;
  }
  const expiresMs = Number(expires);
  // A retried request keeps the first creation time.
  if (before?.user === user && before.expiresMs === expiresMs) return users;
  const token = { user, expiresMs, ...(createdMs > 0 && { createdMs }) };
  return { ...users, tokens: { ...others, [sha256]: token } };
}
