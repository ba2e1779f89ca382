/*
 * A layer of SQLite's VFS that writes a checksum into each page of a database and of its WAL, and
 * verifies it at each read. page-checksums.ts wraps it, and docs/decisions/repair.md#page-checksums
 * has the format and the reasons.
 *
 * Only a file whose first page has the mark is affected, so the process's other databases are not.
 */

#include <stddef.h>
#include <stdint.h>
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT3

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "the trailer of a page is little-endian"
#endif

/* The end of each page, in the bytes that SQLite reserves for extensions. */
typedef struct {
  /* The number of the page, or MARK for the first. */
  uint32_t number;
  /* In the WAL, see stamp_for(). Only the checkpoint of another program copies it to the file. */
  uint32_t stamp;
  /* XXH64 of all bytes before the trailer, with the number of the page as its seed. */
  uint64_t checksum;
  /* In the WAL, see replace_trailer(). In the file, the salt and the frames of a Checkpoint. */
  uint32_t balance[2];
} Trailer;

/* A checkpoint. The first page of a file has the last one, in place of its stamp and balance. */
typedef struct {
  /*
   * PARTIAL until the whole WAL is copied, and then the page of its first frame, or zero for the
   * first page. Another program that copies the WAL again overwrites that page with a stamped one.
   */
  uint32_t witness;
  /* The file may have pages from this many frames of the WAL with this salt. */
  uint32_t salt, frames;
} Checkpoint;

#define PARTIAL 1
/* Set in every salt, to tell the stamp of a first page from a witness. */
#define SALT_BIT 0x80000000u
/* Stamps do not count further, so that those of different WALs rarely overlap. */
#define STAMPED_FRAMES_MAX (1u << 22)
/* These bytes cannot occur in UTF-8, with which the first page of other files usually ends. */
#define MARK 0xc1a5fbc0u
/* The mark of a file whose checksums are valid until any program writes to it. */
#define SUSPENDED_MARK 0xc1a5fcc0u
#define RESERVED_BYTES_OFFSET 20
#define PAGE_SIZE_OFFSET 16
#define PAGE_COUNT_OFFSET 28
#define FIRST_TRUNK_OFFSET 32
#define FREE_PAGES_OFFSET 36
#define AUTO_VACUUM_OFFSET 52
#define WAL_HEADER_BYTES 32
#define FRAME_HEADER_BYTES 24
#define FRAME_SALT_OFFSET 12
/* Of nBackfillAttempted in the WAL index, in words. */
#define ATTEMPTED_FRAMES_OFFSET 32
/* Stores the CheckedFile of a database in its argument. Other layers pass unknown codes on. */
#define FCNTL_CHECKED_FILE 0x42616c73

/* What the next write of the first page does to the mark. */
typedef enum { KEEPING, REMOVING, SUSPENDING, RESUMING } Change;

/* Stored behind the file of the wrapped VFS. */
typedef struct CheckedFile {
  sqlite3_io_methods methods;
  const sqlite3_io_methods *wrapped;
  sqlite3_file *file;
  /* The database that a WAL belongs to. For a database, it is the file itself. */
  struct CheckedFile *database;

  /* Of a database: */
  struct CheckedFile *wal;
  const char *path;
  int has_checksums, is_checkpointing, page_size;
  Change change;
  /* The checkpoint in progress. Its frames are zero if the file does not record it. */
  Checkpoint checkpoint;
  /* Whether the WAL was found to have all the frames that the file needs. */
  int has_checked_wal;
  /* Whether the WAL lacks some, so that no checkpoint may change the file. */
  int keeps_file;
  /* The first page that has failed its check, or zero. */
  uint32_t damaged;
  /* As of the last commit: the size of the database, and what else its header says. */
  uint32_t page_count;
  int lacks_auto_vacuum, may_have_gaps;
  /* The file is known to be at least this long. */
  sqlite3_int64 known_bytes;

  /* Of a WAL: the page that follows the header that was written last, and the salt. */
  sqlite3_int64 next_offset;
  uint32_t next_number, salt;
} CheckedFile;

/* From hooks.c. */
void balsa_wrap_vfs(sqlite3_vfs *layer, sqlite3_vfs **wrapped, const char *name, int file_bytes, __typeof__(layer->xOpen) open);

static sqlite3_vfs *plain_vfs;
static sqlite3_vfs checked_vfs;

static _Thread_local struct {
  /* Whether the empty files that this thread opens get checksums. */
  int marks_new_files;
  /* The page number and the path of the last failed check, or an empty string. */
  char damage[1024];
} thread;

static CheckedFile *checked_of(sqlite3_file *file) {
  return (CheckedFile *)((char *)file + checked_vfs.szOsFile) - 1;
}

/* --- the checksum ----------------------------------------------------------------------------- */

static const uint64_t PRIME_1 = 0x9e3779b185ebca87, PRIME_2 = 0xc2b2ae3d27d4eb4f, PRIME_3 = 0x165667b19e3779f9,
                      PRIME_4 = 0x85ebca77c2b2ae63;

static inline uint64_t rotate(uint64_t value, int bits) {
  return value << bits | value >> (64 - bits);
}

static inline uint64_t absorb(uint64_t lane, uint64_t word) {
  return rotate(lane + word * PRIME_2, 31) * PRIME_1;
}

static inline uint64_t word_at(const unsigned char *bytes) {
  uint64_t word;
  __builtin_memcpy(&word, bytes, sizeof word);
  return word;
}

/* XXH64, for the lengths that occur here: stripes of 32 bytes, and one more word. */
static uint64_t checksum_of(const unsigned char *page, int size, uint64_t seed) {
  const int length = size - sizeof(Trailer);
  uint64_t a = seed + PRIME_1 + PRIME_2, b = seed + PRIME_2, c = seed, d = seed - PRIME_1;
  for (const unsigned char *at = page, *end = page + length - 8; at < end; at += 32) {
    a = absorb(a, word_at(at));
    b = absorb(b, word_at(at + 8));
    c = absorb(c, word_at(at + 16));
    d = absorb(d, word_at(at + 24));
  }
  const uint64_t lanes[] = {a, b, c, d};
  uint64_t hash = rotate(a, 1) + rotate(b, 7) + rotate(c, 12) + rotate(d, 18);
  for (int lane = 0; lane < 4; lane++) hash = (hash ^ absorb(0, lanes[lane])) * PRIME_1 + PRIME_4;
  hash = rotate((hash + length) ^ absorb(0, word_at(page + length - 8)), 27) * PRIME_1 + PRIME_4;
  hash = (hash ^ hash >> 33) * PRIME_2;
  hash = (hash ^ hash >> 29) * PRIME_3;
  return hash ^ hash >> 32;
}

/* --- pages ------------------------------------------------------------------------------------ */

static uint32_t big_endian(const unsigned char *bytes) {
  return (uint32_t)bytes[0] << 24 | bytes[1] << 16 | bytes[2] << 8 | bytes[3];
}

/* SQLite's other reads and writes are headers, and whole frames of the WAL. */
static int is_page_size(int length) {
  return length >= 512 && length <= 65536 && (length & (length - 1)) == 0;
}

/* The page with the bytes that SQLite locks is never used. */
static uint32_t lock_page(int size) {
  return (1u << 30) / size + 1;
}

static int is_first(const unsigned char *page) {
  return __builtin_memcmp(page, "SQLite format 3", 16) == 0;
}

static int has_room(const unsigned char *first) {
  return first[RESERVED_BYTES_OFFSET] >= sizeof(Trailer);
}

static Trailer trailer_of(const unsigned char *page, int size) {
  Trailer trailer;
  __builtin_memcpy(&trailer, page + size - sizeof trailer, sizeof trailer);
  return trailer;
}

static Trailer trailer_for(const unsigned char *page, int size, uint32_t number) {
  return (Trailer){.number = number == 1 ? MARK : number, .checksum = checksum_of(page, size, number)};
}

/* Either sign suffices, so that damage to one of them does not turn the checks off. */
static int is_marked(const unsigned char *first, int size) {
  const Trailer trailer = trailer_of(first, size);
  return trailer.number == MARK || (has_room(first) && trailer.checksum == checksum_of(first, size, 1));
}

static Trailer suspended_trailer(const unsigned char *first, int size) {
  return (Trailer){.number = SUSPENDED_MARK, .checksum = checksum_of(first, size, SUSPENDED_MARK)};
}

/* Gives a suspended first page its mark again, in memory, unless a program has rewritten the page. */
static void resume(unsigned char *first, int size) {
  const Trailer found = trailer_of(first, size), marked = trailer_for(first, size, 1);
  if (found.number == SUSPENDED_MARK && found.checksum == suspended_trailer(first, size).checksum)
    __builtin_memcpy(first + size - sizeof marked, &marked, sizeof marked);
}

/*
 * Returns whether a page is intact. It then has the same bytes as in any copy of the file, so that
 * copies can be compared.
 */
static int verify(unsigned char *page, int size, uint32_t number) {
  const Trailer found = trailer_of(page, size);
  const Trailer expected = trailer_for(page, size, number);
  if (found.number != expected.number || found.checksum != expected.checksum) return 0;
  __builtin_memcpy(page + size - sizeof expected, &expected, sizeof expected);
  return 1;
}

/*
 * SQLite computes the checksum of a WAL frame before it writes the page. That checksum is linear, so
 * the last two words can cancel the change to the other four.
 */
static void replace_trailer(unsigned char *page, int size, Trailer trailer, int is_in_wal) {
  uint32_t before[6], after[6], first = 0, second = 0;
  __builtin_memcpy(before, page + size - sizeof before, sizeof before);
  __builtin_memcpy(after, &trailer, sizeof after);
  if (is_in_wal) {
    for (int at = 0; at < 4; at += 2) {
      first += after[at] - before[at] + second;
      second += after[at + 1] - before[at + 1] + first;
    }
    after[4] = before[4] - first - second;
    after[5] = before[5] - second;
  }
  __builtin_memcpy(page + size - sizeof after, after, sizeof after);
}

/* Gives a page of zeros its trailer. */
static void mark_blank(unsigned char *page, int size, uint32_t number) {
  replace_trailer(page, size, trailer_for(page, size, number), 0);
}

static int report_damage(const char *path, uint32_t number) {
  sqlite3_snprintf(sizeof thread.damage, thread.damage, "%u %s", number, path);
  return SQLITE_CORRUPT;
}

/* --- the end of a file ------------------------------------------------------------------------ */

static int read_plain(CheckedFile *checked, void *data, int length, sqlite3_int64 offset) {
  return checked->wrapped->xRead(checked->file, data, length, offset);
}

/* Returns the page number in the header of a frame, or zero if it cannot be read. */
static uint32_t number_in_wal(CheckedFile *wal, sqlite3_int64 page_offset) {
  unsigned char number[4];
  return read_plain(wal, number, 4, page_offset - FRAME_HEADER_BYTES) == SQLITE_OK ? big_endian(number) : 0;
}

static void read_header(CheckedFile *database, const unsigned char *first) {
  database->page_count = big_endian(first + PAGE_COUNT_OFFSET);
  database->lacks_auto_vacuum = big_endian(first + AUTO_VACUUM_OFFSET) == 0;
  database->may_have_gaps = !database->lacks_auto_vacuum && big_endian(first + FREE_PAGES_OFFSET) != 0;
}

static int is_zero(const unsigned char *page, int size) {
  for (int at = 0; at < size; at += 8) if (word_at(page + at) != 0) return 0;
  return 1;
}

/* The start of the WAL index, which has two copies of this. See https://sqlite.org/walformat.html. */
typedef struct {
  uint32_t unused[4], frames, page_count, more[3], salt, checksum[2];
} IndexHeader;

/* Returns NULL if the database has no WAL. */
static IndexHeader *index_of(CheckedFile *database) {
  volatile void *memory = NULL;
  if (database->wal != NULL) database->wrapped->xShmMap(database->file, 0, 32768, 0, &memory);
  return (IndexHeader *)memory;
}

static sqlite3_int64 offset_in_wal(const CheckedFile *database, uint32_t frame) {
  return WAL_HEADER_BYTES + (sqlite3_int64)frame * (FRAME_HEADER_BYTES + database->page_size) - database->page_size;
}

/* In place of the frame of a page that is free, and not in the WAL. */
#define FREE_LEAF UINT32_MAX

/* Marks the leaves of the free list in `frames`, which has the last frame of each of `count` pages. */
static void mark_free_leaves(CheckedFile *database, uint32_t *frames, uint32_t count, unsigned char *page) {
  const sqlite3_int64 size = database->page_size;
  /* The first page leads to the first trunk, and each trunk to the next. */
  for (uint32_t number = 1, steps = 0; number != 0 && number <= count && frames[number] != FREE_LEAF && steps < count; steps++) {
    const int status = frames[number] == 0 ? read_plain(database, page, size, (number - 1) * size)
                                           : read_plain(database->wal, page, size, offset_in_wal(database, frames[number]));
    if (status != SQLITE_OK) return;
    for (uint32_t at = 0; number != 1 && at < big_endian(page + 4) && at < size / 4 - 2; at++) {
      const uint32_t leaf = big_endian(page + 8 + 4 * at);
      if (leaf <= count && frames[leaf] == 0) frames[leaf] = FREE_LEAF;
    }
    number = big_endian(page + (number == 1 ? FIRST_TRUNK_OFFSET : 0));
  }
}

/* Copies the header, which a writer changes without a lock. Returns 0 if it keeps changing. */
static int copy_index(CheckedFile *database, const IndexHeader *shared, IndexHeader *copy) {
  for (int attempt = 0; attempt < 1000; attempt++) {
    *copy = shared[0];
    database->wrapped->xShmBarrier(database->file);
    if (__builtin_memcmp(copy, shared + 1, sizeof *copy) == 0) return 1;
  }
  return 0;
}

/*
 * Whether a page behind the end of the file is in use at the last commit, but not in the WAL either.
 * The caller must hold a read transaction or be the only writer, so that the WAL is not restarted.
 */
static int has_lost_end(CheckedFile *database) {
  const IndexHeader *shared = index_of(database);
  IndexHeader index;
  /* Without frames, SQLite compares the sizes itself. */
  if (shared == NULL || !copy_index(database, shared, &index) || index.frames == 0) return 0;
  const sqlite3_int64 size = database->page_size, count = index.page_count;
  sqlite3_int64 bytes;
  if (size == 0 || database->wrapped->xFileSize(database->file, &bytes) != SQLITE_OK || bytes >= count * size) return 0;
  uint32_t *frames = sqlite3_malloc64((count + 1) * sizeof *frames + size);
  if (frames == NULL) return 0;
  __builtin_memset(frames, 0, (count + 1) * sizeof *frames);
  for (uint32_t frame = 1; frame <= index.frames; frame++) {
    const uint32_t number = number_in_wal(database->wal, offset_in_wal(database, frame));
    if (number <= count) frames[number] = frame;
  }
  mark_free_leaves(database, frames, count, (unsigned char *)(frames + count + 1));
  sqlite3_int64 lost = bytes / size + 1;
  while (lost <= count && (frames[lost] != 0 || lost == lock_page(size))) lost++;
  sqlite3_free(frames);
  return lost <= count;
}

/*
 * SQLite never writes a page that it appends and frees in one transaction, as DROP TABLE does with
 * auto_vacuum, but may read it later. This writes such pages before the file grows past them.
 */
static int fill_gap(CheckedFile *database, sqlite3_int64 end) {
  const int size = database->page_size;
  if (!database->has_checksums || database->change == REMOVING || size == 0 || end <= database->known_bytes) return SQLITE_OK;
  /* Such a WAL has every new page, so the file has lost the others. */
  if (database->wal != NULL && database->lacks_auto_vacuum) return SQLITE_OK;
  sqlite3_int64 at;
  int status = database->wrapped->xFileSize(database->file, &at);
  if (status != SQLITE_OK) return status;
  database->known_bytes = at;
  if (at >= end) return SQLITE_OK;
  unsigned char *page = sqlite3_malloc(size);
  if (page == NULL) return SQLITE_NOMEM;
  /* SQLite always writes the first page. */
  for (at = at == 0 ? size : (at + size - 1) / size * size; at < end && status == SQLITE_OK; at += size) {
    __builtin_memset(page, 0, size);
    mark_blank(page, size, at / size + 1);
    status = database->wrapped->xWrite(database->file, page, size, at);
  }
  sqlite3_free(page);
  return status;
}

/*
 * Extends a file that has lost its end with zeros, which fail their checks, so that fill_gap() does
 * not give them checksums. Returns 0 if that is impossible.
 */
static int expose_lost_pages(CheckedFile *database) {
  return !has_lost_end(database) ||
         database->wrapped->xTruncate(database->file, (sqlite3_int64)index_of(database)->page_count * database->page_size) == SQLITE_OK;
}

/* --- checkpoints ------------------------------------------------------------------------------ */

static sqlite3_int64 trailer_offset(const CheckedFile *database, uint32_t number) {
  return (sqlite3_int64)number * database->page_size - sizeof(Trailer);
}

/* Reads a trailer from the file, regardless of the WAL. Returns 0 if the file lacks that page. */
static int read_trailer(CheckedFile *database, uint32_t number, Trailer *trailer) {
  return number != 0 && database->page_size != 0 &&
         read_plain(database, trailer, sizeof *trailer, trailer_offset(database, number)) == SQLITE_OK;
}

/* Identifies a frame. The first page has only the salt, because it replaces the record. */
static uint32_t stamp_for(uint32_t salt, uint32_t number, uint32_t frame) {
  return salt + (number == 1 ? 0 : frame < STAMPED_FRAMES_MAX ? frame : STAMPED_FRAMES_MAX);
}

/* Returns the frame from which another program has copied a page but the first, or zero. */
static uint32_t stamped_frame(Trailer trailer, uint32_t salt) {
  return trailer.stamp != 0 && trailer.stamp - salt <= STAMPED_FRAMES_MAX ? trailer.stamp - salt : 0;
}

/*
 * Returns 0 if the file has no checksums, and therefore no record. If another program has
 * overwritten the record, the checkpoint is a partial one without frames.
 */
static int read_checkpoint(CheckedFile *database, Checkpoint *checkpoint) {
  Trailer first;
  if (database->wal == NULL || !read_trailer(database, 1, &first) || first.number != MARK) return 0;
  *checkpoint = first.stamp & SALT_BIT ? (Checkpoint){PARTIAL, first.stamp, 0} : (Checkpoint){first.stamp, first.balance[0], first.balance[1]};
  return 1;
}

/* Replaces the stamp of a page with the checkpoint that copies it. */
static Trailer with_checkpoint(Trailer trailer, uint32_t number, Checkpoint checkpoint) {
  if (trailer.number != (number == 1 ? MARK : number)) return trailer;
  return (Trailer){trailer.number, number == 1 ? checkpoint.witness : 0, trailer.checksum, {checkpoint.salt, checkpoint.frames}};
}

static int write_checkpoint(CheckedFile *database, Checkpoint checkpoint) {
  const uint32_t numbers[] = {checkpoint.witness, 1};
  int status = SQLITE_OK;
  for (int at = checkpoint.witness <= PARTIAL; at < 2 && status == SQLITE_OK; at++) {
    Trailer found;
    if (!read_trailer(database, numbers[at], &found)) continue;
    const Trailer trailer = with_checkpoint(found, numbers[at], checkpoint);
    if (__builtin_memcmp(&trailer, &found, sizeof found) != 0)
      status = database->wrapped->xWrite(database->file, &trailer, sizeof trailer, trailer_offset(database, numbers[at]));
  }
  return status;
}

/* Whether the last checkpoint was complete, and no other program has copied its WAL again. */
static int is_settled(CheckedFile *database, Checkpoint last) {
  Trailer witness;
  return last.witness != PARTIAL && !(read_trailer(database, last.witness, &witness) && stamped_frame(witness, last.salt) != 0);
}

/*
 * Reads the trailers of all pages. Raises the frames of `last` to those that any page records, and
 * returns whether another program has copied at least as many.
 */
static int was_completed(CheckedFile *database, Checkpoint *last) {
  const int has_record = last->frames != 0;
  uint32_t copied = 0;
  Trailer trailer;
  for (uint32_t number = 2; read_trailer(database, number, &trailer); number++) {
    if (stamped_frame(trailer, last->salt) > copied) copied = stamped_frame(trailer, last->salt);
    if (trailer.stamp == 0 && trailer.balance[0] == last->salt && trailer.balance[1] > last->frames) last->frames = trailer.balance[1];
  }
  /* Otherwise, it has copied only the first page, whose frame is unknown. */
  return copied == 0 ? !has_record : copied >= last->frames || copied == STAMPED_FRAMES_MAX;
}

/* Returns the number of valid frames if the WAL is that of the checkpoint, and otherwise -1. */
static sqlite3_int64 frames_in_wal(CheckedFile *database, Checkpoint last) {
  IndexHeader index;
  if (index_of(database) == NULL || !copy_index(database, index_of(database), &index)) return UINT32_MAX;
  return (index.salt | SALT_BIT) == last.salt ? (sqlite3_int64)index.frames : -1;
}

/* How a WAL relates to the last checkpoint. With the last two, file and WAL match no commit. */
typedef enum { INTACT, COPIED_BY_OTHERS, UNNEEDED, BEHIND_THE_FILE, LOST_FRAMES } WalState;

/* SQLite takes a damaged frame for the end of the WAL, as after a power cut. */
static WalState state_of_wal(CheckedFile *database) {
  Checkpoint last;
  if (!read_checkpoint(database, &last)) return INTACT;
  sqlite3_int64 frames = frames_in_wal(database, last);
  if (last.frames != 0 && frames >= last.frames) return INTACT;
  if (is_settled(database, last)) return frames < 0 || last.frames == 0 ? INTACT : frames == 0 ? UNNEEDED : BEHIND_THE_FILE;
  const int is_complete = was_completed(database, &last);
  /* A checkpoint may have run during the scan. */
  frames = frames_in_wal(database, last);
  return frames >= last.frames ? INTACT : frames <= 0 && is_complete ? COPIED_BY_OTHERS : LOST_FRAMES;
}

/* Forgets a WAL that the file no longer needs, before later checkpoints overwrite its stamps. */
static int clear_checkpoint(CheckedFile *database) {
  const int status = write_checkpoint(database, (Checkpoint){0});
  return status == SQLITE_OK ? database->wrapped->xSync(database->file, SQLITE_SYNC_NORMAL) : status;
}

/* Prevents checkpoints, and the deletion of the WAL. */
static void keep_files(CheckedFile *database) {
  database->keeps_file = 1;
  database->wrapped->xFileControl(database->file, SQLITE_FCNTL_PERSIST_WAL, &(int){1});
}

/*
 * Records the checkpoint that is about to copy its first page, or has copied its last. SQLite has
 * synced the frames that it copies.
 */
static void record_checkpoint(CheckedFile *database) {
  Checkpoint last = {0}, *checkpoint = &database->checkpoint;
  IndexHeader *shared, index;
  *checkpoint = last;
  if (state_of_wal(database) >= BEHIND_THE_FILE) return keep_files(database);
  if (!read_checkpoint(database, &last) || (shared = index_of(database)) == NULL || !copy_index(database, shared, &index)) return;
  *checkpoint = (Checkpoint){PARTIAL, index.salt | SALT_BIT, ((uint32_t *)shared)[ATTEMPTED_FRAMES_OFFSET]};
  write_checkpoint(database, *checkpoint);
}

/*
 * Discards a WAL that has lost frames if the file has all of them. Returns 0 if the file has only
 * some.
 */
static int check_wal(CheckedFile *database) {
  const WalState state = state_of_wal(database);
  if (state == COPIED_BY_OTHERS) clear_checkpoint(database);
  if (state <= COPIED_BY_OTHERS) return !database->has_checksums || expose_lost_pages(database);
  thread.damage[0] = 0;
  sqlite3_file *wal = database->wal->file;
  if (state != LOST_FRAMES && wal->pMethods->xTruncate(wal, 0) == SQLITE_OK && wal->pMethods->xSync(wal, SQLITE_SYNC_NORMAL) == SQLITE_OK) {
    /* The next reader finds the index invalid, and rebuilds it. */
    __builtin_memset(index_of(database), 0, 2 * sizeof(IndexHeader));
    /* The next WAL may get the same salt. */
    return clear_checkpoint(database) == SQLITE_OK;
  }
  keep_files(database);
  return 0;
}

/* --- reads and writes ------------------------------------------------------------------------- */

static int truncate_checked(sqlite3_file *file, sqlite3_int64 size) {
  CheckedFile *checked = checked_of(file);
  if (checked->database->keeps_file) return SQLITE_CORRUPT;
  int status = checked == checked->database ? fill_gap(checked, size) : SQLITE_OK;
  /* A checkpoint has copied the whole WAL. SQLite syncs the file before it reuses the WAL. */
  Checkpoint last;
  if (status == SQLITE_OK && read_checkpoint(checked, &last)) {
    const uint32_t first = number_in_wal(checked->wal, offset_in_wal(checked, 1));
    status = write_checkpoint(checked, (Checkpoint){first == 1 || first & SALT_BIT ? 0 : first, last.salt, last.frames});
  }
  checked->known_bytes = 0;
  return status == SQLITE_OK ? checked->wrapped->xTruncate(file, size) : status;
}

/*
 * SQLite ignores some errors, such as those from reading the planner's statistics. After one damaged
 * page, the connection therefore cannot read or write any other.
 *
 * A checkpoint copies pages unchanged and unchecked, so the next read finds their damage.
 */
static int read_checked(sqlite3_file *file, void *data, int length, sqlite3_int64 offset) {
  CheckedFile *checked = checked_of(file), *database = checked->database;
  const int status = read_plain(checked, data, length, offset), is_wal = checked != database;
  if (!is_page_size(length)) return status;
  database->page_size = length;
  if (database->is_checkpointing || database->change == REMOVING) return status;
  if (status != SQLITE_OK && status != SQLITE_IOERR_SHORT_READ) return status;
  if (is_wal ? is_first(data) : offset == 0) {
    if (database->change == RESUMING) resume(data, length);
    if (!database->has_checksums) database->has_checksums = is_marked(data, length);
  }
  if (!database->has_checksums) return status;
  if (!database->has_checked_wal && database->wal != NULL) {
    if (state_of_wal(database) >= BEHIND_THE_FILE) return report_damage(database->path, 1);
    database->has_checked_wal = 1;
  }
  if (database->damaged == 0) {
    const uint32_t claimed = trailer_of(data, length).number;
    const uint32_t number = !is_wal ? offset / length + 1 : claimed == MARK ? 1 : claimed;
    if (verify(data, length, number)) {
      if (number == 1) read_header(database, data);
      return SQLITE_OK;
    }
    /*
     * With auto_vacuum, SQLite reads pages that it has never written, and ignores their content: new
     * ones of the open transaction, and those of fill_gap() until a checkpoint.
     */
    const int may_be_unwritten = number > database->page_count ||
                                 (database->may_have_gaps && status == SQLITE_IOERR_SHORT_READ && !has_lost_end(database));
    if (!is_wal && number > 1 && may_be_unwritten && is_zero(data, length)) {
      mark_blank(data, length, number);
      return SQLITE_OK;
    }
    database->damaged = is_wal ? number_in_wal(checked, offset) : number;
    if (database->damaged == 0) database->damaged = 1;
  }
  return report_damage(database->path, database->damaged);
}

/* This changes the trailer in SQLite's own copy of the page too, which SQLite never looks at. */
static int write_checked(sqlite3_file *file, const void *data, int length, sqlite3_int64 offset) {
  CheckedFile *checked = checked_of(file), *database = checked->database;
  unsigned char *page = (unsigned char *)data;
  const int is_wal = checked != database;
  if (database->keeps_file) return SQLITE_CORRUPT;
  if (is_wal && length == FRAME_HEADER_BYTES) {
    checked->next_offset = offset + length;
    checked->next_number = big_endian(page);
    /* Once a transaction has rewritten a frame, its headers have neither salt nor checksum. */
    if ((word_at(page + 8) | word_at(page + 16)) != 0) checked->salt = (uint32_t)word_at(page + FRAME_SALT_OFFSET) | SALT_BIT;
  } else if (is_wal && offset == 0) {
    if (state_of_wal(database) == COPIED_BY_OTHERS) clear_checkpoint(database);
  } else if (is_page_size(length) && database->is_checkpointing) {
    if (database->checkpoint.frames != 0)
      replace_trailer(page, length, with_checkpoint(trailer_of(page, length), offset / length + 1, database->checkpoint), 0);
  } else if (is_page_size(length)) {
    const int is_first_page = is_wal ? is_first(page) : offset == 0;
    /* The copy of a file with checksums has them too. */
    if (is_first_page && !database->has_checksums) database->has_checksums = trailer_of(page, length).number == MARK;
    if (database->has_checksums && database->change == REMOVING) {
      if (is_first_page) replace_trailer(page, length, (Trailer){0}, is_wal);
    } else if (database->has_checksums) {
      if (database->damaged != 0) return report_damage(database->path, database->damaged);
      const uint32_t number = !is_wal ? offset / length + 1
        : offset == checked->next_offset ? checked->next_number : number_in_wal(checked, offset);
      if (number == 0 || (is_first_page && !has_room(page))) return SQLITE_IOERR_WRITE;
      if (number == 1) read_header(database, page);
      const int suspends = number == 1 && database->change == SUSPENDING;
      Trailer trailer = suspends ? suspended_trailer(page, length) : trailer_for(page, length, number);
      if (is_wal && !suspends) trailer.stamp = stamp_for(checked->salt, number, offset / (FRAME_HEADER_BYTES + length) + 1);
      replace_trailer(page, length, trailer, is_wal);
    }
  }
  if (!is_wal && is_page_size(length)) {
    database->page_size = length;
    int status = fill_gap(database, offset);
    if (status == SQLITE_OK) status = checked->wrapped->xWrite(file, data, length, offset);
    if (status == SQLITE_OK && database->known_bytes < offset + length) database->known_bytes = offset + length;
    return status;
  }
  return checked->wrapped->xWrite(file, data, length, offset);
}

/* Only whole pages can be checked, so SQLite must neither read parts of pages nor map the file. */
static int characteristics_checked(sqlite3_file *file) {
  const CheckedFile *checked = checked_of(file);
  return checked->wrapped->xDeviceCharacteristics(file) & ~(checked->database->has_checksums ? SQLITE_IOCAP_SUBPAGE_READ : 0);
}

static int fetch_checked(sqlite3_file *file, sqlite3_int64 offset, int length, void **page) {
  const CheckedFile *checked = checked_of(file);
  *page = NULL;
  return checked->database->has_checksums ? SQLITE_OK : checked->wrapped->xFetch(file, offset, length, page);
}

/* --- pragmas ---------------------------------------------------------------------------------- */

/*
 * PRAGMA balsa_checksums returns 1 if the last snapshot of the connection has checksums.
 * PRAGMA balsa_change_checksums(change) must precede the connection's first read.
 * PRAGMA balsa_check_wal needs a connection that has read, and that no other writes beside.
 * PRAGMA balsa_lost_end needs a read transaction.
 */
static int run_pragma(CheckedFile *database, char **args) {
  const char *name = args[1], *value = args[2];
  if (sqlite3_stricmp(name, "balsa_checksums") == 0) {
    args[0] = sqlite3_mprintf("%d", database->has_checksums);
  } else if (sqlite3_stricmp(name, "balsa_change_checksums") == 0 && value != NULL) {
    database->change = value[0] - '0';
  } else if (sqlite3_stricmp(name, "balsa_check_wal") == 0) {
    args[0] = sqlite3_mprintf("%d", check_wal(database));
  } else if (sqlite3_stricmp(name, "balsa_lost_end") == 0) {
    args[0] = sqlite3_mprintf("%d", has_lost_end(database));
  } else {
    return SQLITE_NOTFOUND;
  }
  return SQLITE_OK;
}

static int control_checked(sqlite3_file *file, int code, void *argument) {
  CheckedFile *checked = checked_of(file);
  if (code == FCNTL_CHECKED_FILE) {
    *(CheckedFile **)argument = checked;
    return SQLITE_OK;
  }
  if (code == SQLITE_FCNTL_CKPT_START || code == SQLITE_FCNTL_CKPT_DONE) {
    checked->is_checkpointing = code == SQLITE_FCNTL_CKPT_START;
    /* Another connection's checkpoint may have truncated the file. */
    checked->known_bytes = 0;
    record_checkpoint(checked);
  }
  const int status = code == SQLITE_FCNTL_PRAGMA ? run_pragma(checked, argument) : SQLITE_NOTFOUND;
  return status == SQLITE_NOTFOUND ? checked->wrapped->xFileControl(file, code, argument) : status;
}

/* --- opening files ---------------------------------------------------------------------------- */

static int close_checked(sqlite3_file *file) {
  CheckedFile *checked = checked_of(file);
  if (checked->database->wal == checked) checked->database->wal = NULL;
  file->pMethods = checked->wrapped;
  return checked->wrapped->xClose(file);
}

static int open_checked(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *flags_out) {
  const int status = plain_vfs->xOpen(plain_vfs, name, file, flags, flags_out);
  if (status != SQLITE_OK || !(flags & (SQLITE_OPEN_MAIN_DB | SQLITE_OPEN_WAL))) return status;
  CheckedFile *checked = checked_of(file), *database = checked;
  if (flags & SQLITE_OPEN_WAL) {
    sqlite3_file *owner = sqlite3_database_file_object(name);
    if (owner->pMethods->xFileControl(owner, FCNTL_CHECKED_FILE, &database) != SQLITE_OK) return status;
  }
  *checked = (CheckedFile){.methods = *file->pMethods, .wrapped = file->pMethods, .file = file, .database = database, .path = name};
  sqlite3_int64 bytes;
  if (checked != database) database->wal = checked;
  else if (thread.marks_new_files && file->pMethods->xFileSize(file, &bytes) == SQLITE_OK) checked->has_checksums = bytes == 0;
  checked->methods.xClose = close_checked;
  checked->methods.xRead = read_checked;
  checked->methods.xWrite = write_checked;
  checked->methods.xTruncate = truncate_checked;
  checked->methods.xFileControl = control_checked;
  checked->methods.xDeviceCharacteristics = characteristics_checked;
  checked->methods.xFetch = fetch_checked;
  file->pMethods = &checked->methods;
  return SQLITE_OK;
}

/* --- SQL functions ---------------------------------------------------------------------------- */

/* balsa_mark_new_files(is_on) decides whether the empty files that this thread opens get checksums. */
static void mark_new_files(sqlite3_context *context, int count, sqlite3_value **args) {
  thread.marks_new_files = sqlite3_value_int(args[0]);
}

/* balsa_take_damage() returns this thread's last failed check since the previous call, or NULL. */
static void take_damage(sqlite3_context *context, int count, sqlite3_value **args) {
  if (thread.damage[0] != 0) sqlite3_result_text(context, thread.damage, -1, SQLITE_TRANSIENT);
  thread.damage[0] = 0;
}

/*
 * balsa_verify_pages(pages, size, number, path, stored) checks consecutive pages that were read
 * without SQLite, and returns them as a read through SQLite would. Those behind the `stored` pages
 * of the file may never have been written.
 */
static void verify_pages(sqlite3_context *context, int count, sqlite3_value **args) {
  const int length = sqlite3_value_bytes(args[0]), size = sqlite3_value_int(args[1]);
  unsigned char *pages = is_page_size(size) && length % size == 0 ? sqlite3_malloc(length) : NULL;
  if (pages == NULL) return sqlite3_result_error_code(context, SQLITE_MISUSE);
  __builtin_memcpy(pages, sqlite3_value_blob(args[0]), length);
  for (uint32_t at = 0, number = sqlite3_value_int64(args[2]); at < (uint32_t)length; at += size, number++) {
    if (number > 1 && number > sqlite3_value_int64(args[4]) && is_zero(pages + at, size)) mark_blank(pages + at, size, number);
    if (number == lock_page(size) || verify(pages + at, size, number)) continue;
    sqlite3_free(pages);
    return sqlite3_result_error_code(context, report_damage((const char *)sqlite3_value_text(args[3]), number));
  }
  sqlite3_result_blob(context, pages, length, sqlite3_free);
}

/*
 * balsa_renew_checksum(before, after, number) returns the trailer for a page that was changed
 * without SQLite, or NULL if the page had no valid checksum before.
 */
static void renew_checksum(sqlite3_context *context, int count, sqlite3_value **args) {
  const unsigned char *before = sqlite3_value_blob(args[0]), *after = sqlite3_value_blob(args[1]);
  const int size = sqlite3_value_bytes(args[0]);
  const uint32_t number = sqlite3_value_int64(args[2]);
  if (!is_page_size(size) || sqlite3_value_bytes(args[1]) != size) return sqlite3_result_error_code(context, SQLITE_MISUSE);
  if (trailer_of(before, size).checksum != checksum_of(before, size, number)) return;
  Trailer trailer = trailer_of(before, size);
  trailer.checksum = checksum_of(after, size, number);
  sqlite3_result_blob(context, &trailer, sizeof trailer, SQLITE_TRANSIENT);
}

/*
 * balsa_is_marked(path) returns whether the first page in a database file has the mark, or NULL if
 * it cannot be read. Unlike other ways to read the file, the VFS keeps the process's locks on it.
 */
static void is_file_marked(sqlite3_context *context, int count, sqlite3_value **args) {
  sqlite3_filename name = sqlite3_create_filename((const char *)sqlite3_value_text(args[0]), "", "", 0, NULL);
  sqlite3_file *file = sqlite3_malloc(plain_vfs->szOsFile);
  int flags = SQLITE_OPEN_MAIN_DB | SQLITE_OPEN_READONLY;
  if (file != NULL) file->pMethods = NULL;
  if (name != NULL && file != NULL && plain_vfs->xOpen(plain_vfs, name, file, flags, &flags) == SQLITE_OK) {
    unsigned char bytes[2];
    Trailer trailer;
    if (file->pMethods->xRead(file, bytes, 2, PAGE_SIZE_OFFSET) == SQLITE_OK) {
      const int size = bytes[0] << 8 | bytes[1] << 16;
      if (is_page_size(size) && file->pMethods->xRead(file, &trailer, sizeof trailer, size - sizeof trailer) == SQLITE_OK)
        sqlite3_result_int(context, trailer.number == MARK);
    }
  }
  if (file != NULL && file->pMethods != NULL) file->pMethods->xClose(file);
  sqlite3_free(file);
  sqlite3_free_filename(name);
}

/*
 * The entry point that wraps the default VFS for later connections, and adds the functions above.
 * Its own connection never runs a client's SQL.
 */
int balsa_checksums_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  balsa_wrap_vfs(&checked_vfs, &plain_vfs, "balsa-checksums", sizeof(CheckedFile), open_checked);
  sqlite3_create_function(db, "balsa_mark_new_files", 1, SQLITE_UTF8, NULL, mark_new_files, NULL, NULL);
  sqlite3_create_function(db, "balsa_take_damage", 0, SQLITE_UTF8, NULL, take_damage, NULL, NULL);
  sqlite3_create_function(db, "balsa_verify_pages", 5, SQLITE_UTF8, NULL, verify_pages, NULL, NULL);
  sqlite3_create_function(db, "balsa_renew_checksum", 3, SQLITE_UTF8, NULL, renew_checksum, NULL, NULL);
  sqlite3_create_function(db, "balsa_is_marked", 1, SQLITE_UTF8, NULL, is_file_marked, NULL, NULL);
  return SQLITE_OK_LOAD_PERMANENTLY;
}

/*
 * The entry point that makes room for the trailer: in the connection's file if that is empty, and
 * otherwise in the copies that VACUUM makes of it.
 */
int balsa_reserve_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  int bytes = sizeof(Trailer);
  return sqlite3_file_control(db, "main", SQLITE_FCNTL_RESERVE_BYTES, &bytes);
}
