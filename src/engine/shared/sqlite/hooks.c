/*
 * A SQLite extension that exposes the facilities that better-sqlite3 lacks. It has mechanisms only;
 * hooks.ts wraps it.
 *
 * On a connection that runs a client's SQL, the first argument of each SQL function is a secret key,
 * so that the client cannot use them.
 */

#include <stdint.h>
#include <sys/time.h>
#include <time.h>
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1

#define ROWID_MAX 0x7fffffffffffffffLL
#define ROWID_NEAR_END (ROWID_MAX - (1LL << 32))
/* The start of 1970, in the milliseconds since Julian day 0 that SQLite counts. */
#define UNIX_EPOCH_MS 210866760000000LL
/* SQLITE_Stat4 in sqliteInt.h, whose value SQLite has fixed for its own tests. */
#define OPTIMIZATION_STAT4 0x800

/* The bits that balsa_take_events() returns. hooks.ts has the same list. */
enum { READ_CLOCK = 1, WROTE_LARGEST_ROWID = 2 };

typedef struct {
  /* Zero until the first call of a function. */
  sqlite3_int64 key;
  int events;
} Connection;

/* --- the clock -------------------------------------------------------------------------------- */

/*
 * All connections of a VFS share its clock. It is overridden for one thread, and only between two
 * calls of balsa_set_clock().
 */
static _Thread_local struct {
  int is_set;
  int was_read;
  sqlite3_int64 unix_ms;
} fixed_clock;

/* This does not call the function that it replaces, because one VFS may wrap another. */
static int read_clock(sqlite3_vfs *vfs, sqlite3_int64 *julian_ms) {
  struct timeval now;
  if (fixed_clock.is_set) {
    fixed_clock.was_read = 1;
    *julian_ms = UNIX_EPOCH_MS + fixed_clock.unix_ms;
  } else {
    if (gettimeofday(&now, NULL) != 0) return SQLITE_ERROR;
    *julian_ms = UNIX_EPOCH_MS + now.tv_sec * 1000LL + now.tv_usec / 1000;
  }
  return SQLITE_OK;
}

static _Thread_local int is_local_time_refused;

/* Local time is UTC while the clock is set. Returns nonzero on failure. */
static int to_local_time(const void *time, void *fields) {
  if (is_local_time_refused) return 1;
  return (fixed_clock.is_set ? gmtime_r(time, fields) : localtime_r(time, fields)) == NULL;
}

/*
 * An extension may have registered another default VFS, so this asks for that of the connection.
 * Returns 0 on failure.
 */
static int replace_clock(sqlite3 *db) {
  sqlite3_vfs *vfs = NULL;
  if (sqlite3_file_control(db, "main", SQLITE_FCNTL_VFS_POINTER, &vfs) != SQLITE_OK || vfs->iVersion < 2) return 0;
  vfs->xCurrentTimeInt64 = read_clock;
  sqlite3_test_control(SQLITE_TESTCTRL_LOCALTIME_FAULT, 2, to_local_time);
  return 1;
}

/* --- the update hook -------------------------------------------------------------------------- */

static void on_row(void *data, int operation, const char *schema, const char *table, sqlite3_int64 rowid) {
  Connection *connection = data;
  if (operation == SQLITE_DELETE || sqlite3_stricmp(schema, "main") != 0) return;
  const int is_sequence = sqlite3_stricmp(table, "sqlite_sequence") == 0;
  /*
   * SQLite adds its own rows to sqlite_sequence without calling this hook, so they must not get
   * near the largest rowid.
   */
  if (rowid == ROWID_MAX || (is_sequence && rowid > ROWID_NEAR_END)) connection->events |= WROTE_LARGEST_ROWID;
}

/* --- limits on files -------------------------------------------------------------------------- */

/* The kinds of file that have a limit. file-limits.ts has the same list. */
enum { TEMPORARY = 1, JOURNAL = 2 };

static _Thread_local struct {
  /*
   * Indexed by kind: the limit on all temporary files together, and on each WAL or statement
   * journal. Zero means none.
   */
  sqlite3_int64 bytes_max[3];
  sqlite3_int64 temporary_bytes;
  /* The kind of the last write that was refused, or zero. */
  int exceeded;
  /* Whether the disk has had no space for a write. */
  int was_disk_full;
} files;

/*
 * A database file, and a WAL beyond its usual size, is synced after this many bytes. One large sync
 * at the end would delay the writes of the Raft log.
 */
#define SYNC_BYTES (32 << 20)
#define USUAL_WAL_BYTES (128 << 20)

/* Stored behind the file of the wrapped VFS. */
typedef struct {
  sqlite3_io_methods methods;
  const sqlite3_io_methods *wrapped;
  /* Zero for a database file, which has no limit. */
  int kind;
  /* This file's part of temporary_bytes. */
  sqlite3_int64 bytes;
  /* The flags that the file was opened with. */
  int flags;
  /* The bytes that count towards the next sync. */
  int unsynced_bytes;
} LimitedFile;

static sqlite3_vfs *wrapped_vfs;
static sqlite3_vfs limited_vfs;

static LimitedFile *limited_of(sqlite3_file *file) {
  return (LimitedFile *)((char *)file + limited_vfs.szOsFile) - 1;
}

static int write_limited(sqlite3_file *file, const void *data, int length, sqlite3_int64 offset) {
  LimitedFile *limited = limited_of(file);
  const sqlite3_int64 end = offset + length, bytes_max = files.bytes_max[limited->kind];
  if (limited->kind == TEMPORARY && end > limited->bytes) {
    files.temporary_bytes += end - limited->bytes;
    limited->bytes = end;
  }
  if (bytes_max == 0 || (limited->kind == TEMPORARY ? files.temporary_bytes : end) <= bytes_max) {
    const int status = limited->wrapped->xWrite(file, data, length, offset);
    if (status == SQLITE_FULL && limited->kind != 0) files.was_disk_full = 1;
    if (limited->kind == 0 || ((limited->flags & SQLITE_OPEN_WAL) && end > USUAL_WAL_BYTES)) limited->unsynced_bytes += length;
    if (status != SQLITE_OK || limited->unsynced_bytes < SYNC_BYTES) return status;
    limited->unsynced_bytes = 0;
    return limited->wrapped->xSync(file, SQLITE_SYNC_NORMAL | SQLITE_SYNC_DATAONLY);
  }
  files.exceeded = limited->kind;
  return SQLITE_FULL;
}

static int close_limited(sqlite3_file *file) {
  const LimitedFile *limited = limited_of(file);
  files.temporary_bytes -= limited->bytes;
  file->pMethods = limited->wrapped;
  return file->pMethods->xClose(file);
}

static int open_limited(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *flags_out) {
  const int status = wrapped_vfs->xOpen(wrapped_vfs, name, file, flags, flags_out);
  if (status != SQLITE_OK || !(flags & (SQLITE_OPEN_MAIN_DB | SQLITE_OPEN_WAL | SQLITE_OPEN_DELETEONCLOSE))) return status;
  LimitedFile *limited = limited_of(file);
  int kind = flags & SQLITE_OPEN_DELETEONCLOSE ? TEMPORARY : 0;
  if (flags & (SQLITE_OPEN_WAL | SQLITE_OPEN_SUBJOURNAL)) kind = JOURNAL;
  *limited = (LimitedFile){*file->pMethods, file->pMethods, kind, 0, flags, 0};
  /* With a later version, the sorter would allocate disk space without writing. */
  if (kind != 0) limited->methods.iVersion = 1;
  limited->methods.xWrite = write_limited;
  limited->methods.xClose = close_limited;
  file->pMethods = &limited->methods;
  return SQLITE_OK;
}

/*
 * balsa_limit_files(temporary, journal) sets this thread's limits, and returns the kind that has
 * exceeded the previous ones.
 */
static void limit_files(sqlite3_context *context, int count, sqlite3_value **args) {
  files.bytes_max[TEMPORARY] = sqlite3_value_int64(args[0]);
  files.bytes_max[JOURNAL] = sqlite3_value_int64(args[1]);
  sqlite3_result_int(context, files.exceeded);
  files.exceeded = 0;
}

/*
 * balsa_take_disk_full() returns whether the disk has had no space for a write of this thread since
 * the previous call.
 */
static void take_disk_full(sqlite3_context *context, int count, sqlite3_value **args) {
  sqlite3_result_int(context, files.was_disk_full);
  files.was_disk_full = 0;
}

/* Puts a layer on top of the default VFS, once. Its state for a file follows the wrapped file. */
void balsa_wrap_vfs(sqlite3_vfs *layer, sqlite3_vfs **wrapped, const char *name, int file_bytes, __typeof__(layer->xOpen) open) {
  sqlite3_mutex *mutex = sqlite3_mutex_alloc(SQLITE_MUTEX_STATIC_VFS2);
  sqlite3_mutex_enter(mutex);
  if (*wrapped == NULL) {
    *wrapped = sqlite3_vfs_find(NULL);
    *layer = **wrapped;
    layer->zName = name;
    layer->szOsFile = (layer->szOsFile + 7) / 8 * 8 + file_bytes;
    layer->xOpen = open;
    sqlite3_vfs_register(layer, 1);
  }
  sqlite3_mutex_leave(mutex);
}

/*
 * The entry point that wraps the default VFS for later connections. Its own connection never runs a
 * client's SQL.
 */
int balsa_files_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  balsa_wrap_vfs(&limited_vfs, &wrapped_vfs, "balsa", sizeof(LimitedFile), open_limited);
  sqlite3_create_function(db, "balsa_limit_files", 2, SQLITE_UTF8, NULL, limit_files, NULL, NULL);
  sqlite3_create_function(db, "balsa_take_disk_full", 0, SQLITE_UTF8, NULL, take_disk_full, NULL, NULL);
  return SQLITE_OK_LOAD_PERMANENTLY;
}

/* --- scratch files ---------------------------------------------------------------------------- */

static sqlite3_vfs *syncing_vfs;
static sqlite3_vfs scratch_vfs;

static int skip_sync(sqlite3_file *file, int flags) {
  return SQLITE_OK;
}

/* The file's methods are stored behind the file of the wrapped VFS. */
static int open_scratch(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *flags_out) {
  const int status = syncing_vfs->xOpen(syncing_vfs, name, file, flags, flags_out);
  if (status != SQLITE_OK) return status;
  sqlite3_io_methods *methods = (sqlite3_io_methods *)((char *)file + scratch_vfs.szOsFile) - 1;
  *methods = *file->pMethods;
  methods->xSync = skip_sync;
  file->pMethods = methods;
  return SQLITE_OK;
}

static int delete_scratch(sqlite3_vfs *vfs, const char *name, int syncs_directory) {
  return syncing_vfs->xDelete(syncing_vfs, name, 0);
}

/* The entry point after which no new connection of the process syncs a file. Call it only once. */
int balsa_scratch_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  syncing_vfs = sqlite3_vfs_find(NULL);
  scratch_vfs = *syncing_vfs;
  scratch_vfs.zName = "balsa-scratch";
  scratch_vfs.szOsFile = (syncing_vfs->szOsFile + 7) / 8 * 8 + sizeof(sqlite3_io_methods);
  scratch_vfs.xOpen = open_scratch;
  scratch_vfs.xDelete = delete_scratch;
  sqlite3_vfs_register(&scratch_vfs, 1);
  return SQLITE_OK_LOAD_PERMANENTLY;
}

/* --- locks on closed files -------------------------------------------------------------------- */

/*
 * The file of the VFS is stored behind this. The VFS coordinates its lock with those of the
 * process's connections.
 */
typedef union {
  sqlite3_filename name;
  sqlite3_int64 alignment;
} FileLock;

static void free_lock(FileLock *lock) {
  sqlite3_file *file = (sqlite3_file *)(lock + 1);
  if (file->pMethods != NULL) file->pMethods->xClose(file);
  sqlite3_free_filename(lock->name);
  sqlite3_free(lock);
}

/*
 * balsa_lock_file(path) takes a shared lock on a database, and returns its handle, or NULL on
 * failure.
 */
static void lock_file(sqlite3_context *context, int count, sqlite3_value **args) {
  sqlite3_vfs *vfs = sqlite3_vfs_find(NULL);
  FileLock *lock = sqlite3_malloc(sizeof *lock + vfs->szOsFile);
  if (lock == NULL) return;
  sqlite3_file *file = (sqlite3_file *)(lock + 1);
  file->pMethods = NULL;
  lock->name = sqlite3_create_filename((const char *)sqlite3_value_text(args[0]), "", "", 0, NULL);
  int flags = SQLITE_OPEN_MAIN_DB | SQLITE_OPEN_READWRITE;
  if (lock->name != NULL && vfs->xOpen(vfs, lock->name, file, flags, &flags) == SQLITE_OK &&
      file->pMethods->xLock(file, SQLITE_LOCK_SHARED) == SQLITE_OK)
    sqlite3_result_int64(context, (intptr_t)lock);
  else
    free_lock(lock);
}

/* balsa_unlock_file(handle) releases that lock. */
static void unlock_file(sqlite3_context *context, int count, sqlite3_value **args) {
  free_lock((FileLock *)(intptr_t)sqlite3_value_int64(args[0]));
}

/* The entry point for these two functions. Its connection never runs a client's SQL. */
int balsa_locks_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  sqlite3_create_function(db, "balsa_lock_file", 1, SQLITE_UTF8, NULL, lock_file, NULL, NULL);
  sqlite3_create_function(db, "balsa_unlock_file", 1, SQLITE_UTF8, NULL, unlock_file, NULL, NULL);
  return SQLITE_OK_LOAD_PERMANENTLY;
}

/* --- rows for the content digest -------------------------------------------------------------- */

/*
 * A scan runs a SELECT and encodes its rows for row-hash.ts. Each row and each value begins with a
 * byte for its kind and four for its length. Numbers are little-endian. Archives store digests of
 * these bytes, so they must never change.
 */
enum { KIND_ROW, KIND_NULL, KIND_INTEGER, KIND_REAL, KIND_TEXT, KIND_BLOB };
/* row-hash.ts has the same two lists, and describes them. */
enum { MODE_LOSSY, MODE_SMALL, MODE_PLAIN, MODE_EXACT, MODE_PIECES };
/* These are negative to differ from SQLite's result codes. */
enum { STOP_FULL = -1, STOP_MARKED = -2, STOP_DONE = -3, STOP_REFUSED = -4 };

#define BATCH_BYTES (64 << 10)
/* A multiple of BATCH_BYTES. */
#define PIECE_BYTES (8 << 20)
/* A value of this size is not large, even if the database stores it as UTF-16. */
#define SMALL_BYTES (8 << 20)
/* table-reader.ts has the same two constants. */
#define LARGE_MARK "a large value: "
#define RESULT_COLUMNS_MAX 2000
/* Enough for the rowid and the columns of the widest table, each with its type. */
#define PARTS_MAX 3

typedef struct Scan {
  /* The scan that continues when this one is closed. */
  struct Scan *outer;
  int mode;
  /* Statements that return the next columns of the same rows. */
  sqlite3_stmt *parts[PARTS_MAX];
  int part_count;
  /* The encoded bytes that have not been taken. */
  unsigned char *batch;
  sqlite3_int64 used, size;
  sqlite3_int64 rows;
  /* The next column to encode, which is zero between rows. In MODE_PIECES, it is the next byte. */
  int at;
  /* The current row, and whether it has a placeholder for a large value. */
  int columns, is_marked;
  sqlite3_value *values[PARTS_MAX * RESULT_COLUMNS_MAX];
} Scan;

static sqlite3_value *column_of(const Scan *scan, unsigned at) {
  return sqlite3_column_value(scan->parts[at / RESULT_COLUMNS_MAX], at % RESULT_COLUMNS_MAX);
}

/*
 * Returns how many bytes precede the first sequence that JavaScript decodes as U+FFFD, and stores
 * the length of that sequence, or zero. See https://encoding.spec.whatwg.org/#utf-8-decoder.
 */
static int find_replacement(const unsigned char *text, int length, int *replaced) {
  for (int at = 0; at < length;) {
    const int lead = text[at];
    if (lead < 0x80) {
      /* ASCII is skipped eight bytes at a time. */
      at++;
      for (uint64_t word; length - at >= 8; at += 8) {
        __builtin_memcpy(&word, text + at, 8);
        if (word & 0x8080808080808080) break;
      }
      while (at < length && text[at] < 0x80) at++;
      continue;
    }
    const int size = lead < 0xc2 || lead > 0xf4 ? 0 : lead < 0xe0 ? 2 : lead < 0xf0 ? 3 : 4;
    int low = lead == 0xe0 ? 0xa0 : lead == 0xf0 ? 0x90 : 0x80;
    int high = lead == 0xed ? 0x9f : lead == 0xf4 ? 0x8f : 0xbf;
    int seen = 1;
    for (; seen < size && seen < length - at && text[at + seen] >= low && text[at + seen] <= high; seen++) low = 0x80, high = 0xbf;
    *replaced = seen;
    if (seen != size || (lead == 0xef && text[at + 1] == 0xbf && text[at + 2] == 0xbd)) return at;
    at += size;
  }
  *replaced = 0;
  return length;
}

/* Copies text with U+FFFD for invalid UTF-8, unless `to` is NULL. Returns the new length. */
static uint32_t copy_replaced(unsigned char *to, const unsigned char *text, int length) {
  uint32_t total = 0;
  for (int at = 0, valid, replaced; at < length; at += valid + replaced) {
    valid = find_replacement(text + at, length - at, &replaced);
    if (to != NULL) __builtin_memcpy(to + total, text + at, valid);
    if (to != NULL && replaced > 0) __builtin_memcpy(to + total + valid, "\xef\xbf\xbd", 3);
    total += valid + (replaced > 0 ? 3 : 0);
  }
  return total;
}

/* Extends the batch, and returns the place of the new bytes, or NULL if there is no memory. */
static inline unsigned char *extend(Scan *scan, sqlite3_int64 bytes) {
  if (scan->used + bytes > scan->size) {
    unsigned char *larger = sqlite3_realloc64(scan->batch, scan->used + bytes + BATCH_BYTES);
    if (larger == NULL) return NULL;
    scan->batch = larger;
    scan->size = scan->used + bytes + BATCH_BYTES;
  }
  scan->used += bytes;
  return scan->batch + scan->used - bytes;
}

/* Appends a kind and a length, and then extends the batch by `bytes`. */
static inline unsigned char *put_head(Scan *scan, int kind, uint32_t length, uint32_t bytes) {
  unsigned char *head = extend(scan, 5LL + bytes);
  if (head == NULL) return NULL;
  head[0] = kind, head[1] = length, head[2] = length >> 8, head[3] = length >> 16, head[4] = length >> 24;
  return head + 5;
}

/* Appends the next value of the current row. Returns 0 if there is no memory. */
static int put_value(Scan *scan) {
  sqlite3_value *value = scan->values[scan->at++];
  const int type = sqlite3_value_type(value);
  const unsigned char *name = NULL;
  if (scan->mode == MODE_EXACT && (name = sqlite3_value_text(scan->values[scan->at++])) == NULL) return 0;
  if (type == SQLITE_NULL) return put_head(scan, KIND_NULL, 0, 0) != NULL;
  if (type == SQLITE_INTEGER || type == SQLITE_FLOAT) {
    union { double real; uint64_t bits; } number;
    if (type == SQLITE_FLOAT) number.real = sqlite3_value_double(value);
    else number.bits = sqlite3_value_int64(value);
    if (__BYTE_ORDER__ == __ORDER_BIG_ENDIAN__) number.bits = __builtin_bswap64(number.bits);
    unsigned char *to = put_head(scan, type == SQLITE_FLOAT ? KIND_REAL : KIND_INTEGER, 8, 8);
    if (to != NULL) __builtin_memcpy(to, &number, 8);
    return to != NULL;
  }
  const void *data = type == SQLITE_TEXT ? sqlite3_value_text(value) : sqlite3_value_blob(value);
  const int stored = sqlite3_value_bytes(value);
  if (data == NULL && (type == SQLITE_TEXT || stored > 0)) return 0;
  const int is_text = type == SQLITE_TEXT || (name != NULL && name[0] == 't');
  const int is_lossy = is_text && scan->mode == MODE_LOSSY;
  const uint32_t length = is_lossy ? copy_replaced(NULL, data, stored) : (uint32_t)stored;
  unsigned char *to = put_head(scan, is_text ? KIND_TEXT : KIND_BLOB, length, length);
  if (to == NULL) return 0;
  if (is_lossy) copy_replaced(to, data, stored);
  else if (length > 0) __builtin_memcpy(to, data, length);
  return 1;
}

/* Moves to the next row, and inspects it. Returns STOP_REFUSED or what sqlite3_step() returns. */
static int next_row(Scan *scan) {
  for (int part = 0; part < scan->part_count; part++) {
    const int status = sqlite3_step(scan->parts[part]);
    if (status != SQLITE_ROW) return status == SQLITE_TOOBIG && scan->mode == MODE_SMALL ? STOP_REFUSED : status;
  }
  scan->is_marked = 0;
  for (int at = 0; at < scan->columns; at++) {
    sqlite3_value *value = scan->values[at] = column_of(scan, at);
    if (scan->mode == MODE_LOSSY) continue;
    const int type = sqlite3_value_type(value);
    if (type != SQLITE_TEXT && type != SQLITE_BLOB) continue;
    const unsigned char *text = type == SQLITE_TEXT ? sqlite3_value_text(value) : NULL;
    const int length = sqlite3_value_bytes(value), mark_length = sizeof LARGE_MARK - 1;
    /* SQLite does not apply its limit to the default value of an added column. */
    if (scan->mode == MODE_SMALL && length > SMALL_BYTES) return STOP_REFUSED;
    if (type == SQLITE_BLOB) continue;
    if (text == NULL) return SQLITE_NOMEM;
    int replaced;
    if (find_replacement(text, length, &replaced) < length) return STOP_REFUSED;
    if (length >= mark_length && __builtin_memcmp(text, LARGE_MARK, mark_length) == 0) scan->is_marked = 1;
  }
  return scan->is_marked && scan->mode == MODE_SMALL ? STOP_REFUSED : SQLITE_ROW;
}

/* Encodes values until there is a reason to stop. It may stop within a row, which can be huge. */
static int put_rows(Scan *scan) {
  while (scan->used < BATCH_BYTES) {
    if (scan->at == 0) {
      const int status = next_row(scan);
      if (status != SQLITE_ROW) return status;
      const int values = scan->mode == MODE_EXACT ? scan->columns / 2 : scan->columns;
      if (put_head(scan, KIND_ROW, values, 0) == NULL) return SQLITE_NOMEM;
      scan->rows += 1;
    }
    if (!put_value(scan)) return SQLITE_NOMEM;
    if (scan->at < scan->columns) continue;
    scan->at = 0;
    if (scan->is_marked) return STOP_MARKED;
  }
  return STOP_FULL;
}

/* Encodes the next bytes of the first row's blob, in which each piece is a row of its own. */
static int put_piece(Scan *scan) {
  const int status = scan->at == 0 ? sqlite3_step(scan->parts[0]) : SQLITE_ROW;
  if (status != SQLITE_ROW) return status;
  const int left = sqlite3_column_bytes(scan->parts[0], 0) - scan->at;
  if (left == 0) return SQLITE_DONE;
  const char *data = sqlite3_column_blob(scan->parts[0], 0);
  const int length = left < BATCH_BYTES ? left : BATCH_BYTES, piece = left < PIECE_BYTES ? left : PIECE_BYTES;
  if (scan->at % PIECE_BYTES == 0 && !(put_head(scan, KIND_ROW, 1, 0) && put_head(scan, KIND_BLOB, piece, 0))) return SQLITE_NOMEM;
  unsigned char *to = data == NULL ? NULL : extend(scan, length);
  if (to == NULL) return SQLITE_NOMEM;
  __builtin_memcpy(to, data + scan->at, length);
  scan->at += length;
  return STOP_FULL;
}

/* Fails the call with the code and the message of the statement that failed inside it. */
static void fail_scan(sqlite3_context *context, int status) {
  if (status == SQLITE_NOMEM) return sqlite3_result_error_nomem(context);
  sqlite3_result_error(context, sqlite3_errmsg(sqlite3_context_db_handle(context)), -1);
  sqlite3_result_error_code(context, status);
}

/* Returns the innermost scan. If there is none, it fails the call and returns NULL. */
static Scan *current_scan(sqlite3_context *context) {
  Scan *scan = *(Scan **)sqlite3_user_data(context);
  if (scan == NULL) sqlite3_result_error(context, "no scan is open", -1);
  return scan;
}

/* balsa_scan_close() ends the innermost scan. A connection cannot close while it has one. */
static void close_scan(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan *scan = current_scan(context);
  if (scan == NULL) return;
  *(Scan **)sqlite3_user_data(context) = scan->outer;
  for (int part = 0; part < scan->part_count; part++) sqlite3_finalize(scan->parts[part]);
  sqlite3_free(scan->batch);
  sqlite3_free(scan);
}

/* balsa_scan_open(mode, select, ...) begins a scan, to which the other functions then refer. */
static void open_scan(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan **innermost = sqlite3_user_data(context);
  Scan *scan = sqlite3_malloc(sizeof *scan);
  if (scan == NULL) return sqlite3_result_error_nomem(context);
  *scan = (Scan){.outer = *innermost};
  *innermost = scan;
  int status = count < 2 || count > 1 + PARTS_MAX ? SQLITE_MISUSE : SQLITE_OK;
  for (int at = 1; at < count && status == SQLITE_OK; at++) {
    sqlite3_stmt **part = &scan->parts[scan->part_count++];
    status = sqlite3_prepare_v2(sqlite3_context_db_handle(context), (const char *)sqlite3_value_text(args[at]), -1, part, NULL);
    if (scan->columns != (at - 1) * RESULT_COLUMNS_MAX) status = SQLITE_MISUSE;
    scan->columns += sqlite3_column_count(*part);
  }
  if (status == SQLITE_OK) {
    scan->mode = sqlite3_value_int(args[0]);
  } else {
    fail_scan(context, status);
    close_scan(context, 0, NULL);
  }
}

/* balsa_scan_bind(number, value) sets a parameter of the selects. */
static void bind_scan(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan *scan = current_scan(context);
  for (int part = 0; scan != NULL && part < scan->part_count; part++) {
    /* sqlite3_bind_value() would remove a byte order mark from UTF-16 text. */
    const char *text = sqlite3_value_type(args[1]) == SQLITE_TEXT ? (const char *)sqlite3_value_text(args[1]) : NULL;
    const int number = sqlite3_value_int(args[0]);
    const int status = text == NULL ? sqlite3_bind_value(scan->parts[part], number, args[1])
      : sqlite3_bind_text(scan->parts[part], number, text, sqlite3_value_bytes(args[1]), SQLITE_TRANSIENT);
    if (status != SQLITE_OK) return fail_scan(context, status);
  }
}

/* balsa_scan_step() encodes a batch, and returns why it ends. A failure keeps the earlier rows. */
static void step_scan(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan *scan = current_scan(context);
  if (scan == NULL) return;
  sqlite3 *db = sqlite3_context_db_handle(context);
  /* With this limit, SQLite fails instead of loading a large value. */
  const int length_max = sqlite3_limit(db, SQLITE_LIMIT_LENGTH, scan->mode == MODE_SMALL ? SMALL_BYTES : -1);
  const int status = scan->mode == MODE_PIECES ? put_piece(scan) : put_rows(scan);
  sqlite3_limit(db, SQLITE_LIMIT_LENGTH, length_max);
  if (status == SQLITE_DONE) sqlite3_result_int(context, STOP_DONE);
  else if (status < 0) sqlite3_result_int(context, status);
  else fail_scan(context, status);
}

/* balsa_scan_take() removes and returns the batch, or NULL. The next step overwrites its bytes. */
static void take_batch(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan *scan = current_scan(context);
  if (scan == NULL) return;
  if (scan->used > 0) sqlite3_result_blob64(context, scan->batch, scan->used, SQLITE_STATIC);
  scan->used = 0;
}

/* balsa_scan_rows() returns how many rows the scan has encoded or begun. */
static void count_rows(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan *scan = current_scan(context);
  if (scan != NULL) sqlite3_result_int64(context, scan->rows);
}

/* balsa_scan_value(column) returns a value of the current row. */
static void get_value(sqlite3_context *context, int count, sqlite3_value **args) {
  Scan *scan = current_scan(context);
  const int at = sqlite3_value_int(args[0]);
  if (scan == NULL || at < 0 || at >= scan->columns) return;
  sqlite3_result_value(context, column_of(scan, at));
}

/* The entry point for these functions. Its connection never runs a client's SQL. */
int balsa_scans_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  /* Errors are reported as in sqlite3_extension_init(). */
  Scan **innermost = sqlite3_malloc(sizeof *innermost);
  if (innermost == NULL) return SQLITE_OK_LOAD_PERMANENTLY;
  *innermost = NULL;
  const int flags = SQLITE_UTF8 | SQLITE_DIRECTONLY;
  int status = sqlite3_create_function_v2(db, "balsa_scan_open", -1, flags, innermost, open_scan, NULL, NULL, sqlite3_free);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_scan_bind", 2, flags, innermost, bind_scan, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_scan_step", 0, flags, innermost, step_scan, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_scan_take", 0, flags, innermost, take_batch, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_scan_rows", 0, flags, innermost, count_rows, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_scan_value", 1, flags, innermost, get_value, NULL, NULL);
  if (status == SQLITE_OK) sqlite3_create_function(db, "balsa_scan_close", 0, flags, innermost, close_scan, NULL, NULL);
  return SQLITE_OK_LOAD_PERMANENTLY;
}

/* --- SQL functions ---------------------------------------------------------------------------- */

/*
 * Returns the connection if the key is right. Otherwise it fails the call and returns NULL. The
 * first call sets the key.
 */
static Connection *unlock(sqlite3_context *context, sqlite3_value *key) {
  Connection *connection = sqlite3_user_data(context);
  if (connection->key == 0) connection->key = sqlite3_value_int64(key);
  if (connection->key == sqlite3_value_int64(key)) return connection;
  sqlite3_result_error(context, "this function is reserved for Balsa", -1);
  return NULL;
}

/* balsa_take_events(key) returns what has happened since its previous call. */
static void take_events(sqlite3_context *context, int count, sqlite3_value **args) {
  Connection *connection = unlock(context, args[0]);
  if (connection == NULL) return;
  sqlite3_result_int(context, connection->events | (fixed_clock.was_read ? READ_CLOCK : 0));
  connection->events = 0;
  fixed_clock.was_read = 0;
}

/*
 * balsa_set_clock(key, unix_ms) fixes the time of this thread. NULL restores the system's time and
 * time zone.
 */
static void set_clock(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) == NULL) return;
  fixed_clock.is_set = sqlite3_value_type(args[1]) != SQLITE_NULL;
  fixed_clock.unix_ms = sqlite3_value_int64(args[1]);
}

/* balsa_refuse_local_time(key, is_refused) makes this thread's conversions of local time fail. */
static void refuse_local_time(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) != NULL) is_local_time_refused = sqlite3_value_int(args[1]);
}

/* balsa_set_rowid(key, rowid) sets last_insert_rowid(). */
static void set_rowid(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) == NULL) return;
  sqlite3_set_last_insert_rowid(sqlite3_context_db_handle(context), sqlite3_value_int64(args[1]));
}

/*
 * balsa_use_stat4(key, is_on) switches the use of sqlite_stat4. While it is off, a bounded ANALYZE
 * estimates the size of an index instead of counting its entries.
 */
static void use_stat4(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) == NULL) return;
  unsigned disabled = sqlite3_value_int(args[1]) ? 0 : OPTIMIZATION_STAT4;
  sqlite3_test_control(SQLITE_TESTCTRL_OPTIMIZATIONS, sqlite3_context_db_handle(context), disabled);
}

/* balsa_handle(key) returns the connection's address, for balsa_interrupt(). */
static void get_handle(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) != NULL) sqlite3_result_int64(context, (intptr_t)sqlite3_context_db_handle(context));
}

/* balsa_interrupt(handle) stops the statements of another connection, which must be open. */
static void interrupt_other(sqlite3_context *context, int count, sqlite3_value **args) {
  sqlite3_interrupt((sqlite3 *)(intptr_t)sqlite3_value_int64(args[0]));
}

/*
 * The entry point for the watchdog thread. No connection that runs a client's SQL has this
 * function.
 */
int balsa_interrupter_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  return sqlite3_create_function(db, "balsa_interrupt", 1, SQLITE_UTF8, NULL, interrupt_other, NULL, NULL);
}

/* The entry point that makes a connection accept strings in double quotes. */
int balsa_quotes_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  sqlite3_db_config(db, SQLITE_DBCONFIG_DQS_DDL, 1, NULL);
  return sqlite3_db_config(db, SQLITE_DBCONFIG_DQS_DML, 1, NULL);
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  if (!replace_clock(db)) {
    *error = sqlite3_mprintf("the connection's VFS has no clock that Balsa can replace");
    return SQLITE_ERROR;
  }
  /*
   * From here on, an error status would unload this library while SQLite points into it. hooks.ts
   * notices a missing function.
   */
  Connection *connection = sqlite3_malloc(sizeof *connection);
  if (connection == NULL) return SQLITE_OK_LOAD_PERMANENTLY;
  connection->key = 0;
  connection->events = 0;
  const int flags = SQLITE_UTF8 | SQLITE_DIRECTONLY;
  /*
   * The first function owns the memory. SQLite frees it when the connection closes, or at once if
   * the call fails.
   */
  int status = sqlite3_create_function_v2(db, "balsa_take_events", 1, flags, connection, take_events, NULL, NULL, sqlite3_free);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_set_clock", 2, flags, connection, set_clock, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_refuse_local_time", 2, flags, connection, refuse_local_time, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_set_rowid", 2, flags, connection, set_rowid, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_handle", 1, flags, connection, get_handle, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_use_stat4", 2, flags, connection, use_stat4, NULL, NULL);
  if (status == SQLITE_OK) sqlite3_update_hook(db, on_row, connection);
  return SQLITE_OK_LOAD_PERMANENTLY;
}
