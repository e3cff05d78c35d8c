CREATE TABLE IF NOT EXISTS tenure_clusters (
    cluster text PRIMARY KEY,
    last_index bigint NOT NULL
);
CREATE TABLE IF NOT EXISTS tenure_cluster_log (
    cluster text,
    index bigint,
    entry bytea NOT NULL,
    PRIMARY KEY (cluster, index)
);
CREATE TABLE IF NOT EXISTS tenure_cluster_sessions (
    cluster text,
    session bigint,
    renewed timestamptz NOT NULL,
    term interval NOT NULL,
    PRIMARY KEY (cluster, session)
) WITH (fillfactor = 50);
CREATE TABLE IF NOT EXISTS tenure_cluster_blobs (
    cluster text,
    session bigint,
    number bigint,
    blob bytea NOT NULL,
    PRIMARY KEY (cluster, session, number),
    FOREIGN KEY (cluster, session) REFERENCES tenure_cluster_sessions ON DELETE CASCADE
);
DO $$ BEGIN IF to_regclass('tenure_cluster_records') IS NULL THEN
    CREATE TABLE tenure_cluster_records (
        cluster text,
        session bigint,
        number bigint,
        record bytea NOT NULL,
        PRIMARY KEY (cluster, session, number)
    ) WITH (toast_tuple_target = 8160);
    -- Callers wait for each record, and compression would take as long as the rest of its append.
    ALTER TABLE tenure_cluster_records ALTER record SET STORAGE EXTERNAL;
END IF; END $$;
