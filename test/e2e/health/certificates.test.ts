/** Tests how certificate faults appear in the status, the exit status and the alerts. */

import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { TestCluster } from "../../../src/testing/cluster.ts";
import { issueCertificate } from "../../../src/tls/certificate.ts";
import { nodeRole } from "../../../src/tls/identity.ts";
import { balsa, testFaults } from "../../support/faults/fault-table.ts";

/** Issues a new certificate for node 3 and overwrites its files. */
async function issue({ dir }: TestCluster, host: string, days: number): Promise<void> {
  const path = (name: string) => join(dir, "certs", name);
  const ca = {
    cert: readFileSync(path("ca.pem"), "utf8"),
    key: readFileSync(path("ca.key"), "utf8"),
  };
  const request = { name: "node-3", hosts: [host], role: nodeRole(3), isServer: true, days };
  const { cert, key } = await issueCertificate(ca, request);
  writeFileSync(path("node-3.key"), key);
  writeFileSync(path("node-3.pem"), cert);
}

async function restartWith(cluster: TestCluster, host: string, days: number): Promise<void> {
  await cluster.node(3).stop();
  await issue(cluster, host, days);
  cluster.node(3).start();
}

const renew = ({ dir }: TestCluster) => balsa("cert", "--dir", join(dir, "certs"), "--renew");
const replace = ({ dir }: TestCluster) =>
  balsa("cert", "--dir", join(dir, "certs"), "--replace", "--nodes", "3=127.0.0.1");

testFaults({ directConnections: true }, [
  {
    fault: "a certificate that expires in a week",
    code: "CERTIFICATE_EXPIRING",
    exitCode: 4,
    inject: (cluster) => issue(cluster, "127.0.0.1", 7),
    repair: renew,
  },
  {
    fault: "a new certificate with the wrong host name",
    code: "CERTIFICATE_NOT_LOADED",
    exitCode: 4,
    inject: (cluster) => issue(cluster, "db-4", 365),
    repair: replace,
  },
  {
    fault: "starting a node with a certificate for another host",
    code: "CLIENTS_REFUSED",
    exitCode: 1,
    alert: "BalsaNodeDown",
    inject: (cluster) => restartWith(cluster, "db-4", 365),
    repair: replace,
  },
  {
    fault: "starting a node with an expired certificate",
    code: "CLIENTS_REFUSED",
    exitCode: 1,
    alert: "BalsaNodeDown",
    inject: (cluster) => restartWith(cluster, "127.0.0.1", -0.01),
    repair: renew,
  },
]);
