import { expect, test } from "vitest";
import { checkNetwork } from "../../src/server/network-config.ts";

test.each([
  ["0.0.0.0:4001", undefined, "db-1"],
  ["[::]:4001", undefined, "db-1"],
  ["0.0.0.0:4001", "other:4001", "other"],
  ["127.0.0.1:4001", undefined, "127.0.0.1"],
])(
  "a node that listens on %s with --advertise %s and db-1 in --peers advertises %s",
  (listen, advertise, host) => {
    const network = checkNetwork({ listen, advertise, listed: "db-1:4001", insecure: true });
    expect(network.advertise).toEqual({ host, port: 4001 });
  },
);
