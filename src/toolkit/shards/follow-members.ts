/** Updates a shard's addresses in the directory after its members have changed. */

import type { ConnectOptions } from "../../client/options/options.ts";
import { Directory, resolveShardOptions } from "./directory.ts";
import { ShardAdmin } from "./shard-admin.ts";

/**
 * Does nothing if the shard is listed under other addresses than its nodes', such as that of a load
 * balancer.
 *
 * @param options connect to the shard
 * @param addresses those of its members before the change
 */
export async function followMembers(
  options: ConnectOptions,
  addresses: readonly string[],
): Promise<void> {
  const { client, call } = resolveShardOptions(options, undefined);
  const here = new Directory(client, call);
  const mark = await here.ownMark().finally(() => here.close());
  const own = mark?.shards.find(({ cluster }) => cluster === here.cluster);
  if (mark === null || !own?.endpoints.split(",").some((each) => addresses.includes(each))) return;
  const endpoints = own === mark.first ? addresses : mark.first.endpoints;
  // A broken directory is reported, because rebuilding it would lose the pins.
  const first = new Directory(
    resolveShardOptions({ ...options, endpoints }, undefined).client,
    call,
  );
  await first.shards().finally(() => first.close());
  const admin = new ShardAdmin({ ...options, endpoints });
  await admin.replace({ [own.name]: addresses }).finally(() => admin.close());
}
