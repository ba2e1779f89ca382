import { expect, test } from "vitest";
import { uniqueIndexesIn } from "../../../src/toolkit/migrate/prisma-schema.ts";

test("the unique indexes of a schema have the names that Prisma gives them", () => {
  const schema = `
    model User {
      id    Int    @id // not @unique
      home  String @default("http://a") @unique
      email String @unique @map("mail")
      nick  String @map("nick_name") @unique(map: "by_nick")
      @@unique([email(sort: Desc), id])
      @@unique(fields: [id, nick], name: "pair", map: "by_pair")
      @@map("users")
    }
    // model Old { a Int @unique }
    model Tag {
      name String @unique
    }`;
  expect(uniqueIndexesIn(schema)).toEqual([
    ...["users_home_key", "users_mail_key", "by_nick", "users_mail_id_key", "by_pair"],
    "tag_name_key",
  ]);
});
