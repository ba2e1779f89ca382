/** Settings of the whole cluster, which are part of the replicated state. */

import type { Setting } from "../wire/generated/messages.ts";
import { isUsersSetting, NO_USERS, type Users, withUsersSetting } from "./users.ts";

export type { Setting };

export interface ClusterSettings {
  /** Whether foreign keys are enforced. */
  readonly foreignKeys: boolean;
  /** Whether a trigger may fire itself, and REPLACE fires delete triggers. */
  readonly recursiveTriggers: boolean;
  /** The engine version whose nodes may lead; empty: none was set yet, and all may. */
  readonly engineVersion: string;
  readonly users: Users;
  /** Users whose last `PRAGMA foreign_keys` through libSQL was OFF (docs/decisions/connections.md). */
  readonly libsqlKeysOff?: readonly string[];
}

/** The defaults of better-sqlite3. */
export const DEFAULT_SETTINGS: ClusterSettings = {
  foreignKeys: true,
  recursiveTriggers: false,
  engineVersion: "",
  users: NO_USERS,
};

/** How free pages are handled, as in SQLite's `auto_vacuum`; chosen when a database file is created. */
export const AUTO_VACUUM = ["none", "full", "incremental"] as const;
export type AutoVacuum = (typeof AUTO_VACUUM)[number];

/** Settings that are a PRAGMA in SQLite, by its name. */
export const SWITCHES = {
  foreign_keys: "foreignKeys",
  recursive_triggers: "recursiveTriggers",
} as const;

export type SwitchName = keyof typeof SWITCHES;

export const ENGINE_VERSION = "engine_version";

/** Followed by the name of a user, which is empty in a cluster without users. */
export const LIBSQL_KEYS = "libsql_foreign_keys.";

/** The switches that differ from the defaults: "foreign_keys off". */
export function changedSwitches(settings: ClusterSettings): string[] {
  return (Object.keys(SWITCHES) as SwitchName[]).flatMap((name) => {
    const isOn = settings[SWITCHES[name]];
    return isOn === DEFAULT_SETTINGS[SWITCHES[name]] ? [] : [`${name} ${isOn ? "on" : "off"}`];
  });
}

export function isSwitch(name: string): name is SwitchName {
  return Object.hasOwn(SWITCHES, name);
}

/** Changes one setting. @returns why that is not possible, if this program does not know the setting or the value */
export function withSetting(
  settings: ClusterSettings,
  { name, value }: Setting,
): ClusterSettings | string {
  if (isUsersSetting(name)) {
    const users = withUsersSetting(settings.users, name, value);
    return typeof users === "string" ? users : { ...settings, users };
  }
  if (name === ENGINE_VERSION) {
    return value === "" ? "an empty engine version" : { ...settings, engineVersion: value };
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
  if (value !== "on" && value !== "off") return `${name} is on or off, not ${value}`;
  return { ...settings, [SWITCHES[name]]: value === "on" };
}

/** Why a leader with another engine version executes no requests. */
export function otherEngineText(own: string, cluster: string): string {
  return (
    `this node runs engine version ${own}, the cluster ${cluster}: it leads only until another node can, ` +
    "and executes nothing; see balsa upgrade"
  );
}
