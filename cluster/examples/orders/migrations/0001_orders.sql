CREATE TABLE stock (
  item TEXT PRIMARY KEY,
  quantity INTEGER NOT NULL CHECK (quantity >= 0)
) STRICT;

CREATE TABLE orders (
  id TEXT PRIMARY KEY,
  item TEXT NOT NULL REFERENCES stock (item),
  quantity INTEGER NOT NULL CHECK (quantity > 0)
) STRICT;

INSERT INTO stock VALUES ('tea', 100), ('coffee', 20);
