-- The job of batch-put --sync in SQLite, for sync_figures.py. It has no limit on deletions.
-- A staging table without a primary key was slower.
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA cache_size = -262144;
PRAGMA temp_store = MEMORY;
CREATE TABLE IF NOT EXISTS ref (k TEXT PRIMARY KEY, v TEXT NOT NULL) WITHOUT ROWID;
CREATE TEMP TABLE new (k TEXT PRIMARY KEY, v TEXT NOT NULL) WITHOUT ROWID;
.import --csv --schema temp ref.csv new
BEGIN;
INSERT INTO ref SELECT k, v FROM new WHERE true ON CONFLICT (k) DO UPDATE SET v = excluded.v WHERE v <> excluded.v;
DELETE FROM ref WHERE k NOT IN (SELECT k FROM new);
COMMIT;
