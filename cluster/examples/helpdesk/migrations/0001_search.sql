-- Drizzle cannot declare a full-text index, so this file began as: npm run generate -- --custom --name search
CREATE VIRTUAL TABLE ticket_search USING fts5(subject, content = ticket, content_rowid = id, tokenize = porter);
--> statement-breakpoint
CREATE TRIGGER ticket_search_insert AFTER INSERT ON ticket BEGIN
  INSERT INTO ticket_search (rowid, subject) VALUES (new.id, new.subject);
END;
--> statement-breakpoint
CREATE TRIGGER ticket_search_update AFTER UPDATE OF subject ON ticket BEGIN
  INSERT INTO ticket_search (ticket_search, rowid, subject) VALUES ('delete', old.id, old.subject);
  INSERT INTO ticket_search (rowid, subject) VALUES (new.id, new.subject);
END;
--> statement-breakpoint
CREATE TRIGGER ticket_search_delete AFTER DELETE ON ticket BEGIN
  INSERT INTO ticket_search (ticket_search, rowid, subject) VALUES ('delete', old.id, old.subject);
END;
