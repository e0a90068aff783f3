CREATE TABLE claims (
    id text PRIMARY KEY,
    item text NOT NULL,
    photo text NOT NULL UNIQUE,  -- its SHA-256
    shipped boolean NOT NULL DEFAULT false
);
CREATE TABLE stock (item text PRIMARY KEY, units integer NOT NULL);
INSERT INTO stock VALUES ('mug', 10), ('kettle', 0);
