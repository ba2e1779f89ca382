PRAGMA defer_foreign_keys=ON;
PRAGMA foreign_keys=OFF;
CREATE TABLE "new_Post" (
    "id" INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT,
    "title" TEXT NOT NULL DEFAULT 'none',
    "price" DECIMAL NOT NULL,
    "views" BIGINT NOT NULL,
    "isPublic" BOOLEAN NOT NULL,
    "published" DATETIME NOT NULL,
    "facts" JSONB NOT NULL
);
INSERT INTO "new_Post" SELECT * FROM "Post";
DROP TABLE "Post";
ALTER TABLE "new_Post" RENAME TO "Post";
CREATE UNIQUE INDEX "Post_title_key" ON "Post"("title");
PRAGMA foreign_keys=ON;
PRAGMA defer_foreign_keys=OFF;
