/** Tests the rules for users and tokens, which every node applies to the same log entries. */

import { describe, expect, test } from "vitest";
import { DEFAULT_SETTINGS, type Setting, withSetting } from "../../src/model/settings.ts";
import {
  includesRole,
  NO_USERS,
  revokesAccess,
  roleOf,
  tokenSetting,
  type Users,
  userOfToken,
  userSetting,
} from "../../src/model/users.ts";

const HASH = "ab".repeat(32);

function apply(...settings: readonly Setting[]): Users {
  let current = DEFAULT_SETTINGS;
  for (const setting of settings) {
    const next = withSetting(current, setting);
    if (typeof next === "string") throw new Error(next);
    current = next;
  }
  return current.users;
}

test.for([
  ["user.app", "", true],
  ["user.app", "read", true],
  [`token.${HASH}`, "", true],
  ["user.app", "write", false],
  ["user.app", "admin", false],
  ["user.new", "read", false],
  [`token.${HASH}`, "app 0", false],
  ["foreign_keys", "", false],
] as const)("setting %s to %j is a revocation: %s", ([name, value, expected]) => {
  expect(revokesAccess(apply(userSetting("app", "write")), name, value)).toBe(expected);
});

describe("users", () => {
  test("a user has the most recently assigned role", () => {
    const users = apply(userSetting("app", "read"), userSetting("app", "write"));
    expect(roleOf(users, "app")).toBe("write");
  });

  test("the built-in admin user is always an administrator and cannot be changed", () => {
    expect(roleOf(NO_USERS, "admin")).toBe("admin");
    expect(() => apply(userSetting("admin", "read"))).toThrow(/always exists/);
  });

  test("the names of Object.prototype properties are not mistaken for users", () => {
    for (const name of ["constructor", "toString", "__proto__"]) {
      expect(roleOf(NO_USERS, name)).toBeNull();
      expect(userOfToken(NO_USERS, name, 0)).toBeNull();
    }
    expect(roleOf(apply(userSetting("constructor", "read")), "constructor")).toBe("read");
  });

  test.each(["", "-a", "a b", "a/b", "ä", "a\n", "x".repeat(65)])(
    "%j is rejected as a user name",
    (name) => {
      expect(() => apply(userSetting(name, "read"))).toThrow(/is not a valid user name/);
    },
  );

  test("at the user limit, new users are refused but existing ones can still be changed", () => {
    const many = Array.from({ length: 1_000 }, (_, at) => userSetting(`u${at}`, "read"));
    expect(() => apply(...many, userSetting("more", "read"))).toThrow(/1000 users/);
    expect(roleOf(apply(...many, userSetting("u0", "admin")), "u0")).toBe("admin");
  });

  test("a role includes the permissions of lower roles but not those of higher roles", () => {
    expect(includesRole("admin", "read")).toBe(true);
    expect(includesRole("write", "write")).toBe(true);
    expect(includesRole("write", "admin")).toBe(false);
    expect(includesRole("read", "write")).toBe(false);
  });
});

describe("tokens", () => {
  const user = userSetting("app", "write");

  test("a token is valid until it expires", () => {
    const users = apply(user, tokenSetting(HASH, { user: "app", expiresMs: 5_000 }));
    expect(userOfToken(users, HASH, 4_999)).toBe("app");
    expect(userOfToken(users, HASH, 5_000)).toBeNull();
    const forever = apply(user, tokenSetting(HASH, { user: "app", expiresMs: 0 }));
    expect(userOfToken(forever, HASH, 1e15)).toBe("app");
  });

  test("a token for an unknown user is rejected", () => {
    const setting = tokenSetting(HASH, { user: "app", expiresMs: 0 });
    expect(() => apply(setting)).toThrow(/no user app: add it with balsa user add/);
  });

  test("a removed user's tokens are not inherited by a new user with the same name", () => {
    const token = tokenSetting(HASH, { user: "app", expiresMs: 0 });
    const users = apply(user, token, userSetting("app", null), user);
    expect(userOfToken(users, HASH, 0)).toBeNull();
    expect(users.tokens).toEqual({});
  });

  test("removing the admin user's entry removes its tokens", () => {
    const token = tokenSetting(HASH, { user: "admin", expiresMs: 0 });
    expect(userOfToken(apply(token), HASH, 0)).toBe("admin");
    expect(apply(token, userSetting("admin", null)).tokens).toEqual({});
  });

  test.each(["app", "app x", "app -1", "app 1e3"])(
    "the malformed token setting %j is rejected",
    (value) => {
      expect(() => apply(user, { name: `token.${HASH}`, value })).toThrow(/requires a SHA-256/);
    },
  );
});
