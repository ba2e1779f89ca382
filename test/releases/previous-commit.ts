/** The release from which a cluster upgrades one node at a time. */

export const PREVIOUS_RELEASE = {
  version: "0.4.0",
  commit: "7c0db46b5248b96d1475aee41c2b3d42bd364837",
};

/** The checkout with the history, which .ci/with-node-24 leaves out of its copy. */
export const REPOSITORY =
  process.env["TEST_REPOSITORY"] ?? new URL("../..", import.meta.url).pathname;
