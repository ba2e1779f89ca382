/*
 * A SQLite extension that exposes the facilities that better-sqlite3 lacks. It has mechanisms only; hooks.ts wraps it.
 *
 * The first argument of each SQL function is the connection's secret key, so that a client's SQL cannot use them.
 */

#include <time.h>
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT1

#define ROWID_MAX 0x7fffffffffffffffLL
#define ROWID_NEAR_END (ROWID_MAX - (1LL << 32))
/* The start of 1970, in the milliseconds since Julian day 0 that SQLite counts. */
#define UNIX_EPOCH_MS 210866760000000LL

/* The bits that balsa_take_events() returns. hooks.ts has the same list. */
enum { READ_CLOCK = 1, MOVED_SEQUENCE = 2, WROTE_LARGEST_ROWID = 4 };

typedef struct {
  /* Zero until the first call of a function. */
  sqlite3_int64 key;
  int events;
} Connection;

/* --- the clock ----------------------------------------------------------------------------------------------------------- */

/* SQLite has one clock per process. It is overridden for one thread, and only between two calls of balsa_set_clock(). */
static _Thread_local struct {
  int is_set;
  int was_read;
  sqlite3_int64 unix_ms;
} fixed_clock;

static int (*system_clock)(sqlite3_vfs *, sqlite3_int64 *);

static int read_clock(sqlite3_vfs *vfs, sqlite3_int64 *julian_ms) {
  if (!fixed_clock.is_set) return system_clock(vfs, julian_ms);
  fixed_clock.was_read = 1;
  *julian_ms = fixed_clock.unix_ms + UNIX_EPOCH_MS;
  return SQLITE_OK;
}

/* Local time is UTC while the clock is set. Returns nonzero on failure. */
static int to_local_time(const void *time, void *fields) {
  return (fixed_clock.is_set ? gmtime_r(time, fields) : localtime_r(time, fields)) == NULL;
}

static void replace_clock(void) {
  sqlite3_vfs *vfs = sqlite3_vfs_find(NULL);
  int (*current)(sqlite3_vfs *, sqlite3_int64 *) = vfs->xCurrentTimeInt64;
  if (current == read_clock) return;
  system_clock = current;
  vfs->xCurrentTimeInt64 = read_clock;
  sqlite3_test_control(SQLITE_TESTCTRL_LOCALTIME_FAULT, 2, to_local_time);
}

/* --- the update hook ----------------------------------------------------------------------------------------------------- */

static void on_row(void *data, int operation, const char *schema, const char *table, sqlite3_int64 rowid) {
  Connection *connection = data;
  if (operation == SQLITE_DELETE || sqlite3_stricmp(schema, "main") != 0) return;
  if (rowid > ROWID_NEAR_END || sqlite3_stricmp(table, "sqlite_sequence") == 0) connection->events |= MOVED_SEQUENCE;
  if (rowid == ROWID_MAX) connection->events |= WROTE_LARGEST_ROWID;
}

/* --- SQL functions ------------------------------------------------------------------------------------------------------- */

/* Returns the connection if the key is right. Otherwise it fails the call and returns NULL. The first call sets the key. */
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

/* balsa_set_clock(key, unix_ms) fixes the time of this thread. NULL restores the system's time and time zone. */
static void set_clock(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) == NULL) return;
  fixed_clock.is_set = sqlite3_value_type(args[1]) != SQLITE_NULL;
  fixed_clock.unix_ms = sqlite3_value_int64(args[1]);
}

/* balsa_set_rowid(key, rowid) sets last_insert_rowid(). */
static void set_rowid(sqlite3_context *context, int count, sqlite3_value **args) {
  if (unlock(context, args[0]) == NULL) return;
  sqlite3_set_last_insert_rowid(sqlite3_context_db_handle(context), sqlite3_value_int64(args[1]));
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  Connection *connection = sqlite3_malloc(sizeof *connection);
  if (connection == NULL) return SQLITE_NOMEM;
  connection->key = 0;
  connection->events = 0;
  const int flags = SQLITE_UTF8 | SQLITE_DIRECTONLY;
  /* The first function owns the memory. SQLite frees it when the connection closes, or at once if the call fails. */
  int status = sqlite3_create_function_v2(db, "balsa_take_events", 1, flags, connection, take_events, NULL, NULL, sqlite3_free);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_set_clock", 2, flags, connection, set_clock, NULL, NULL);
  if (status == SQLITE_OK) status = sqlite3_create_function(db, "balsa_set_rowid", 2, flags, connection, set_rowid, NULL, NULL);
  /* An error status would unload this library while a function points into it. hooks.ts notices the missing function. */
  if (status != SQLITE_OK) return SQLITE_OK_LOAD_PERMANENTLY;
  sqlite3_update_hook(db, on_row, connection);
  replace_clock();
  return SQLITE_OK_LOAD_PERMANENTLY;
}
