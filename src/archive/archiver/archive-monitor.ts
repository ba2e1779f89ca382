/**
 * The passive half of an archiver, which runs on every node. It monitors the archive and determines
 * what can be restored.
 */

import type { LocalStatus } from "../../ports/node-service.ts";
import type { LogIndex, Term } from "../../raft/entry.ts";
import { Archive } from "../archive.ts";
import { type BaseManifest, isReplaced } from "../base-copy.ts";
import { LeaderEngines } from "../engine-guard.ts";
import { type EngineIdentity, encodeEngine, engineDifferences } from "../engine-identity.ts";
import { findLostImage } from "../image.ts";
import { ArchiveView, type ReadDepth, type ReadResult } from "./archive-view.ts";
import { type ArchiverParts, appliedOf, type Lifecycle } from "./archiver-parts.ts";
import { EncryptionGuard } from "./encryption-guard.ts";
import { ImageMarker } from "./image-marker.ts";
import type { ReadableLog } from "./node-log.ts";
import { PendingAge } from "./pending-age.ts";
import { foreignHistoryText, nextSituation, type Situation } from "./situation.ts";
import { WatchedStore } from "./watched-store.ts";

export class ArchiveMonitor {
  readonly view: ArchiveView;
  readonly store: WatchedStore;
  readonly marker: ImageMarker;
  readonly age = new PendingAge();
  /**
   * The node's log. Reading through this wrapper detects engine changes that were made and reverted
   * while no archiver ran.
   */
  readonly log: ReadableLog;
  readonly #parts: ArchiverParts;
  readonly #encryption: EncryptionGuard;
  readonly #leaderEngines = new LeaderEngines();
  situation: Situation = { kind: "unread" };
  /**
   * When the whole log after the newest base copy was last listed, or null if there is no valid
   * listing.
   */
  listedAtMs: number | null = null;
  /** The last entry read from the log whose engine differs from that of the newest base copy. */
  #otherEngineIndex: LogIndex = 0;
  /** The index of the base copy after which an image was found to be lost, or null. */
  #lostImageAfter: LogIndex | null = null;
  /**
   * The cluster's engine version and the term in which its engine last changed, or null until they
   * are known.
   */
  #noted: { readonly engineVersion: LocalStatus["engineVersion"]; readonly term: Term } | null =
    null;

  constructor(parts: ArchiverParts, { turn }: Lifecycle, cluster: string) {
    const { log, status } = parts;
    this.#parts = parts;
    this.#encryption = new EncryptionGuard(parts);
    this.store = new WatchedStore(parts, () => {
      this.listedAtMs = null;
    });
    this.log = {
      firstIndex: () => log.firstIndex(),
      term: (index) => log.term(index),
      entries: (...range) => this.#readEntries(...range),
    };
    const applied = () => appliedOf(status());
    const archive = new Archive(this.store, cluster, { findsCold: true });
    this.marker = new ImageMarker(parts, archive);
    this.view = new ArchiveView(archive, { log: this.log, applied, turn });
  }

  /**
   * The last entry that a restore can reach: the end of the archived log, or the newest base copy
   * if the log may not fit it.
   */
  get reachable(): LogIndex {
    return this.#isBaseStale ? (this.view.copies.base?.index ?? 0) : this.view.coverage.end;
  }

  get #isBaseStale(): boolean {
    return this.hasNewEngine || this.lacksImage || this.isReplaced(this.view.copies.base);
  }

  /**
   * Whether this node made the copy and has since replaced a database, or the copy precedes a
   * repair of its content.
   */
  isReplaced(copy: BaseManifest | null): boolean {
    const { status, originIndex } = this.#parts;
    if (copy === null) return false;
    // A copy at the index of the repair may precede it, but only the next entry can have a newer
    // one.
    const rebuilt = this.#parts.rebuilt?.().rebuiltIndex ?? 0;
    const isOutdated =
      copy.index < rebuilt ||
      (copy.index === rebuilt && rebuilt > 0 && status().appliedIndex > rebuilt);
    return isOutdated || isReplaced(copy, { node: status().id, originIndex: originIndex() });
  }

  /** Whether the log after the newest base copy publishes an image that has been lost. */
  get lacksImage(): boolean {
    const { base } = this.view.copies;
    return base?.index === this.#lostImageAfter && this.#parts.status().appliedIndex > base.index;
  }

  /** The last entry in this node's history that is known to be restorable. */
  get restorable(): LogIndex {
    if (this.situation.kind !== "continuing" || this.store.unverified > 0) return 0;
    const { agreed, copies } = this.view;
    return Math.min(
      this.reachable,
      agreed,
      (copies.forks[0]?.index ?? Number.POSITIVE_INFINITY) - 1,
    );
  }

  /** Whether a new base copy is required before new entries can be restored. */
  get awaitsCopy(): boolean {
    return this.situation.kind === "needsCopy" || this.#isBaseStale;
  }

  /**
   * Lists the archive and updates `situation`. Stores a fork marker if the archive holds another
   * cluster's history.
   */
  async read(depth: ReadDepth): Promise<ReadResult> {
    const { environment, log, logger, store } = this.#parts;
    const { view, situation: before } = this;
    const startedAtMs = environment.monotonicMs();
    const found = await view.read(depth);
    if (this.store.watchFrom(view.copies.base)) return this.read("all");
    const wasArchived = await this.#checkVolume(depth);
    await this.#encryption.check(view.copies.base !== null);
    if (depth !== "tail") await this.#checkImages();
    if (depth === "all") this.listedAtMs = startedAtMs;
    const status = this.#parts.status();
    const own = { status, firstIndex: log.firstIndex(), nowMs: environment.monotonicMs() };
    const situation = nextSituation(before, { view, found, wasArchived, ...own });
    if (situation.kind === "forked" && store.encryption !== undefined) {
      // A forged name must not make this node store an authentic fork marker.
      await this.store.verify(view.copies.chain, () => true);
      if (this.listedAtMs === null) return this.read("all");
    }
    this.situation = situation;
    // Entries from another cluster's history do not count as archived.
    const isOwn = situation.kind !== "forked" && situation.kind !== "ahead";
    this.age.archived(isOwn ? view.coverage.end : view.agreed);
    if (situation.kind === "needsCopy" && situation.loss !== null) {
      const isNew = before.kind !== "needsCopy" || before.loss === null;
      if (isNew)
        logger.error({ archive: store.name }, `${situation.loss}; uploading a new base copy`);
    }
    if (situation.kind === "forked") {
      const { index } = situation;
      if (before.kind !== "forked")
        logger.error({ archive: store.name, index }, foreignHistoryText(index));
      const isMarked = view.copies.forks.some(
        (mark) => mark.node === status.id && mark.index <= index,
      );
      if (!isMarked) await view.archive.putFork(index, status.id);
    }
    const { base } = view.copies;
    // No restore needs the markers, so a failure only postpones them to the next read.
    if (depth !== "tail" && base !== null && situation.kind === "continuing")
      await this.marker.update(base).catch(() => {});
    return found;
  }

  /** No node keeps a published image, so only a new base copy can take the place of a lost one. */
  async #checkImages(): Promise<void> {
    const { archive, copies } = this.view;
    const list = copies.base && (await this.#parts.images?.(copies.base.timeMs));
    if (copies.base === null || list == null) return;
    const image = await findLostImage(archive, list.published);
    const isNew = image !== null && this.#lostImageAfter !== copies.base.index;
    this.#lostImageAfter = image === null ? null : copies.base.index;
    if (!isNew || !this.lacksImage) return;
    const message = "the archived file of a fork, import, rewind or move is missing or has changed";
    this.#parts.logger.error(
      { archive: this.store.name, image },
      `${message}; uploading a new base copy`,
    );
  }

  /**
   * Distinguishes an emptied directory from a mount point whose disk is missing. A new archive must
   * not be started in the latter.
   * @returns whether this node has seen a base copy in the archive before
   */
  async #checkVolume(depth: ReadDepth): Promise<boolean> {
    const { known, store } = this.#parts;
    const name = `${store.name}/${this.view.archive.cluster}`;
    const volume = (await store.volume?.()) ?? null;
    const { volumes } = known.read();
    const before = volumes?.[name];
    const isSeen = this.view.copies.base !== null && depth !== "tail";
    if (before !== volume && isSeen) known.update({ volumes: { ...volumes, [name]: volume } });
    else if (before !== volume && before !== undefined) {
      throw new Error(
        `${store.name} is not the directory that held this cluster's archive: is its disk mounted? If you replaced it on ` +
          `purpose, remove ${known.path} to start a new archive`,
      );
    }
    return before !== undefined;
  }

  // --- engine changes ----------------------------------------------------------------------------

  /**
   * Whether entries after the newest base copy ran on a different engine than its manifest records.
   */
  get hasNewEngine(): boolean {
    const { base } = this.view.copies;
    const status = this.#parts.status();
    if (base === null || status.appliedIndex <= base.index) return false;
    const hasChanged = base.term < (this.#noted?.term ?? 0) || base.index < this.#otherEngineIndex;
    return hasChanged || engineDifferences(base, this.#clusterEngine(status)).length > 0;
  }

  /**
   * Records the cluster's engine in the data directory, so that a change is remembered across
   * restarts.
   */
  noteEngine(status: LocalStatus): void {
    const { engineVersion, term } = status;
    const isNoted = this.#noted !== null && this.#noted.engineVersion === engineVersion;
    if (isNoted || !this.followsLeader(status)) return;
    const engine = encodeEngine(this.#clusterEngine(status));
    const { cluster } = this.view.archive;
    this.#noted = { engineVersion, term: this.#parts.known.noteEngine(cluster, engine, term) };
  }

  /**
   * Whether the node has applied an entry from the current leader, which proves that both nodes
   * have the same platform and extensions.
   */
  followsLeader(status: LocalStatus): boolean {
    const applied = appliedOf(status);
    const hasLeader = status.members.some(({ id }) => id === status.leader);
    return (
      hasLeader && applied + 1 >= this.log.firstIndex() && this.log.term(applied) >= status.term
    );
  }

  #clusterEngine({ engineVersion }: LocalStatus): EngineIdentity {
    const { engine } = this.#parts;
    return { ...engine, engineVersion: engineVersion ?? engine.engineVersion };
  }

  #readEntries(...range: Parameters<ReadableLog["entries"]>) {
    const entries = this.#parts.log.entries(...range);
    const { base } = this.view.copies;
    if (base === null || (entries.at(-1)?.index ?? 0) <= base.index) return entries;
    for (const { index, engine } of this.#leaderEngines.read(entries)) {
      if (engineDifferences(base, engine).length === 0) continue;
      this.#otherEngineIndex = Math.max(this.#otherEngineIndex, index);
    }
    return entries;
  }
}
