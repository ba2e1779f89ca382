/** Cluster-wide settings, which are part of the replicated state. */

import type { Setting } from "../wire/generated/messages.ts";
import { isMain } from "./databases.ts";
import { isUsersSetting, NO_USERS, type Users, withUsersSetting } from "./users.ts";

export type { Setting };

export interface ClusterSettings {
  /** Whether foreign keys are enforced. */
  readonly foreignKeys: boolean;
  /** Whether a trigger may fire itself, and REPLACE fires delete triggers. */
  readonly recursiveTriggers: boolean;
  /** Whether writers may turn on `PRAGMA writable_schema`. It is absent until it has been set. */
  readonly allowWritableSchema?: boolean;
  /** Whether the leader refreshes stale planner statistics. It is on while it is absent. */
  readonly autoAnalyze?: boolean;
  /**
   * The engine version that a node must be running to become leader. If null, none has been set and
   * any node may lead.
   */
  readonly engineVersion: string | null;
  readonly users: Users;
  /**
   * Users who last set `PRAGMA foreign_keys` to OFF through libSQL
   * (docs/decisions/clients.md#foreign-keys).
   */
  readonly libsqlKeysOff?: readonly string[];
}

/** The defaults of better-sqlite3. */
export const DEFAULT_SETTINGS: ClusterSettings = {
  foreignKeys: true,
  recursiveTriggers: false,
  engineVersion: null,
  users: NO_USERS,
};

/** SQLite's `auto_vacuum` modes. The mode is chosen when a database file is created. */
export const AUTO_VACUUM = ["none", "full", "incremental"] as const;
export type AutoVacuum = (typeof AUTO_VACUUM)[number];

export const ALLOW_WRITABLE_SCHEMA = "allow_writable_schema";
export const AUTO_ANALYZE = "auto_analyze";

/**
 * The on/off settings of a database. Each can be read as a pragma, and the first two are pragmas of
 * SQLite.
 */
export const SWITCHES = {
  foreign_keys: "foreignKeys",
  recursive_triggers: "recursiveTriggers",
  [ALLOW_WRITABLE_SCHEMA]: "allowWritableSchema",
  [AUTO_ANALYZE]: "autoAnalyze",
} as const;

export type SwitchName = keyof typeof SWITCHES;

export const ENGINE_VERSION = "engine_version";

/**
 * A setting name prefix. It is followed by a user name, which is empty in a cluster without users.
 */
export const LIBSQL_KEYS = "libsql_foreign_keys.";

/** Returns the name under which a SetSettingRequest changes one database's setting. */
export function settingNameIn(database: string, name: string): string {
  return isMain(database) ? name : `database.${database}.${name}`;
}

/** The inverse of `settingNameIn`. `database` is undefined for main. */
export function parseSettingName(text: string): {
  readonly database: string | undefined;
  readonly name: string;
} {
  const [, database, name = text] = /^database\.([^.]*)\.(.*)$/s.exec(text) ?? [];
  return { database, name };
}

/** Lists the on/off settings that differ from their defaults, such as "foreign_keys off". */
export function changedSwitches(settings: ClusterSettings): string[] {
  return (Object.keys(SWITCHES) as SwitchName[]).flatMap((name) => {
    const isOn = isSwitchOn(settings, name);
    return isOn === isSwitchOn(DEFAULT_SETTINGS, name) ? [] : [`${name} ${isOn ? "on" : "off"}`];
  });
}

export function isSwitchOn(settings: ClusterSettings, name: SwitchName): boolean {
  return settings[SWITCHES[name]] ?? name === AUTO_ANALYZE;
}

export function isSwitch(name: string): name is SwitchName {
  return Object.hasOwn(SWITCHES, name);
}

/** Whether each database has its own value of a setting. The catalog has the other settings. */
export function isOfDatabase(name: string): boolean {
  return isSwitch(name) || name.startsWith(LIBSQL_KEYS);
}

/** Returns the catalog's settings, with those of a database in place of the defaults. */
export function combineSettings(
  catalog: ClusterSettings,
  database: ClusterSettings,
): ClusterSettings {
  return { ...database, engineVersion: catalog.engineVersion, users: catalog.users };
}

/**
 * Changes one setting.
 * @param createdMs the creation time of a new token, or 0 to record none
 * @returns the new settings, or an error message if this build does not recognize the name or value
 */
export function withSetting(
  settings: ClusterSettings,
  { name, value }: Setting,
  createdMs = 0,
): ClusterSettings | string {
  if (isUsersSetting(name)) {
    const users = withUsersSetting(settings.users, name, value, createdMs);
    return typeof users === "string" ? users : { ...settings, users };
  }
  if (name === ENGINE_VERSION) {
    return value === ""
      ? "the engine version must not be empty"
      : { ...settings, engineVersion: value };
  }
  if (name.startsWith(LIBSQL_KEYS)) {
    const { libsqlKeysOff = [], ...rest } = settings;
    const user = name.slice(LIBSQL_KEYS.length);
    const users = libsqlKeysOff.filter((other) => other !== user);
    if (value === "off") users.push(user);
    return users.length === 0 ? rest : { ...rest, libsqlKeysOff: users.sort() };
  }
  if (!isSwitch(name)) {
    const names = Object.keys(SWITCHES).join(", ");
    return `the cluster has no setting ${name}; the settings are ${names}`;
  }
  if (value !== "on" && value !== "off") return `${name} must be on or off, not ${value}`;
  return { ...settings, [SWITCHES[name]]: value === "on" };
}

/**
 * Explains how to get the expected SQLite back, or returns null unless better-sqlite3 is the only
 * difference between two engine versions.
 */
export function replacedSqliteText(own: string, expected: string): string | null {
  const [has, had] = [own, expected].map((text) => /^better-sqlite3 (\S+), (.*)/.exec(text));
  if (!has || !had || has[1] === had[1] || has[2] !== had[2]) return null;
  return (
    `better-sqlite3 ${has[1]} is installed instead of ${had[1]}, so SQL may give different results. ` +
    "Installing another package can cause this: npm explain better-sqlite3 shows which. " +
    `If the change is unintended, remove that package, and run: npm install --save-exact better-sqlite3@${had[1]}`
  );
}

/** Explains why a leader with a different engine version does not execute requests. */
export function otherEngineText(own: string, cluster: string): string {
  return (
    `this node runs engine version ${own}, but the cluster runs ${cluster}; it remains the leader only ` +
    "until another node can take over, and does not execute requests; see balsa upgrade"
  );
}
