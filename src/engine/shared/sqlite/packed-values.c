/*
 * Packs values into a blob without any loss, for the change feed. src/wire/change-codec.ts describes
 * the format, which is stored, and decodes it.
 */

#include <stddef.h>
#include <stdint.h>
#include "sqlite3ext.h"
SQLITE_EXTENSION_INIT3

enum { TAG_NULL, TAG_INT32, TAG_INT64, TAG_REAL, TAG_TEXT, TAG_BLOB };

/* Returns the size of a packed value, and writes it unless `to` is NULL. It is -1 without memory. */
static sqlite3_int64 pack_one(unsigned char *to, sqlite3_value *value) {
  const int type = sqlite3_value_type(value);
  union { sqlite3_int64 integer; double real; uint32_t small; } head = {0};
  const void *data = NULL;
  uint32_t length = 0;
  int tag = TAG_NULL;
  if (type == SQLITE_INTEGER) {
    head.integer = sqlite3_value_int64(value);
    tag = head.integer == (int32_t)head.integer ? TAG_INT32 : TAG_INT64;
  } else if (type == SQLITE_FLOAT) {
    head.real = sqlite3_value_double(value);
    tag = TAG_REAL;
  } else if (type != SQLITE_NULL) {
    data = type == SQLITE_TEXT ? sqlite3_value_text(value) : sqlite3_value_blob(value);
    head.small = length = sqlite3_value_bytes(value);
    if (data == NULL && (type == SQLITE_TEXT || length > 0)) return -1;
    tag = type == SQLITE_TEXT ? TAG_TEXT : TAG_BLOB;
  }
  const int head_bytes = tag == TAG_NULL ? 0 : tag == TAG_INT64 || tag == TAG_REAL ? 8 : 4;
  if (to != NULL) {
    *to = tag;
    __builtin_memcpy(to + 1, &head, head_bytes);
    if (length > 0) __builtin_memcpy(to + 1 + head_bytes, data, length);
  }
  return 1LL + head_bytes + length;
}

typedef struct {
  unsigned char *bytes;
  sqlite3_int64 used, size;
} Packed;

/* Returns 0 without memory. */
static int append(Packed *packed, int count, sqlite3_value **values) {
  sqlite3_int64 needed = packed->used + 1;
  for (int at = 0; at < count; at++) {
    const sqlite3_int64 bytes = pack_one(NULL, values[at]);
    if (bytes < 0) return 0;
    needed += bytes;
  }
  if (needed > packed->size) {
    unsigned char *larger = sqlite3_realloc64(packed->bytes, needed + packed->used);
    if (larger == NULL) return 0;
    packed->bytes = larger;
    packed->size = needed + packed->used;
  }
  for (int at = 0; at < count; at++) packed->used += pack_one(packed->bytes + packed->used, values[at]);
  return 1;
}

/* balsa_pack(value, ...) returns the blob. */
static void pack(sqlite3_context *context, int count, sqlite3_value **args) {
  Packed packed = {0};
  if (append(&packed, count, args)) sqlite3_result_blob64(context, packed.bytes, packed.used, sqlite3_free);
  else sqlite3_result_error_nomem(context);
}

/* The aggregate balsa_pack_all(value, ...) returns one blob for all rows, or NULL if there is none. */
static void pack_row(sqlite3_context *context, int count, sqlite3_value **args) {
  Packed *packed = sqlite3_aggregate_context(context, sizeof *packed);
  if (packed == NULL || !append(packed, count, args)) sqlite3_result_error_nomem(context);
}

static void finish_rows(sqlite3_context *context) {
  Packed *packed = sqlite3_aggregate_context(context, 0);
  if (packed != NULL) sqlite3_result_blob64(context, packed->bytes, packed->used, sqlite3_free);
}

/* balsa_unpack(blob, n) returns the value at position n, or NULL if the blob has none. */
static void unpack(sqlite3_context *context, int count, sqlite3_value **args) {
  const unsigned char *from = sqlite3_value_blob(args[0]);
  sqlite3_int64 left = from == NULL ? 0 : sqlite3_value_bytes(args[0]);
  for (int skipped = sqlite3_value_int(args[1]); left > 0; skipped--) {
    const int tag = *from, head_bytes = tag == TAG_NULL ? 0 : tag == TAG_INT64 || tag == TAG_REAL ? 8 : 4;
    union { sqlite3_int64 integer; double real; uint32_t length; int32_t small; } head = {0};
    if (left <= head_bytes) return;
    __builtin_memcpy(&head, from + 1, head_bytes);
    const uint32_t length = tag >= TAG_TEXT ? head.length : 0;
    from += 1 + head_bytes;
    left -= 1LL + head_bytes + length;
    if (left < 0) return;
    if (skipped == 0) {
      if (tag == TAG_INT32) sqlite3_result_int(context, head.small);
      if (tag == TAG_INT64) sqlite3_result_int64(context, head.integer);
      if (tag == TAG_REAL) sqlite3_result_double(context, head.real);
      if (tag == TAG_TEXT) sqlite3_result_text(context, (const char *)from, length, SQLITE_TRANSIENT);
      if (tag == TAG_BLOB) sqlite3_result_blob(context, from, length, SQLITE_TRANSIENT);
      return;
    }
    from += length;
  }
}

/* The entry point for these functions. A client's SQL cannot name them, and a schema cannot call them. */
int balsa_packing_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  SQLITE_EXTENSION_INIT2(api);
  const int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_DIRECTONLY;
  sqlite3_create_function(db, "balsa_pack", -1, flags, NULL, pack, NULL, NULL);
  sqlite3_create_function(db, "balsa_pack_all", -1, flags, NULL, NULL, pack_row, finish_rows);
  sqlite3_create_function(db, "balsa_unpack", 2, flags, NULL, unpack, NULL, NULL);
  return SQLITE_OK_LOAD_PERMANENTLY;
}
