/** The paths of libSQL's protocol. Those of a named database begin with `/db/NAME`. */

export interface LibsqlPath {
  /**
   * Null for the default database. It is empty if the path has any other prefix than `/db/NAME`,
   * and has not been validated.
   */
  readonly database: string | null;
  /**
   * Null for a path such as `/v2`, which clients request only to learn whether the version is
   * supported.
   */
  readonly endpoint: "execute" | "batch" | "pipeline" | "cursor" | null;
}

const ENDPOINTS = new Map<string, LibsqlPath["endpoint"]>([
  ["/v1", null],
  ["/v2", null],
  ["/v3", null],
  ["/v1/execute", "execute"],
  ["/v1/batch", "batch"],
  ["/v2/pipeline", "pipeline"],
  ["/v3/pipeline", "pipeline"],
  ["/v3/cursor", "cursor"],
]);

/** Returns null if the path does not belong to the protocol. */
export function parsePath(path: string): LibsqlPath | null {
  const [, prefix = "", rest = ""] = /^(.*)(\/v\d(?:\/[a-z]+)?)$/.exec(path) ?? [];
  const name = /^\/db\/([^/]*)$/.exec(prefix)?.[1] ?? "";
  const endpoint = ENDPOINTS.get(rest);
  return endpoint === undefined ? null : { database: prefix === "" ? null : name, endpoint };
}
