import { expect, test } from "vitest";
import { tenantOf } from "../../src/model/host-tenant.ts";

const own = () => ["DB-1.example.com:4001", "db-2", "balsa.default.svc", ".example.org", "*"];

test.for([
  ...["10.0.0.1:4001", "[::ffff:10.0.0.1]:1", "localhost", "upstream", "db-1.example.com.:443"],
  ...["db-2.example.com", "balsa.default", "balsa.default.svc", "balsa.default.svc.cluster.local"],
])("the host %s names no tenant", (host) => expect(tenantOf(host, own)).toBeNull());

test.for([
  ["Shop.localhost:4001", true],
  ["shop.db-1.example.com", true],
  ["shop.example.org", false],
] as const)("the host %s may name the tenant shop", ([host, isCertain]) => {
  expect(tenantOf(host, own)).toMatchObject({ name: "shop", isCertain });
});

test.for(["db-2", "localhost"])("the name %s may be a tenant's under a wildcard", (name) => {
  const withCertificate = () => [...own(), "*.example.net"];
  for (const host of [`${name}.example.org`, `${name}.example.net`])
    expect(tenantOf(host, withCertificate)).toEqual({ host, name, isCertain: false });
});
