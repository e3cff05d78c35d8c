CREATE TABLE public.tenure_cluster (
    name text NOT NULL,
    value bytea NOT NULL
);
CREATE TABLE public.tenure_reservations (
    shard text NOT NULL,
    mark bigint DEFAULT 0 NOT NULL,
    holder text DEFAULT ''::text NOT NULL,
    incarnation text DEFAULT ''::text NOT NULL,
    expires timestamp with time zone DEFAULT '-infinity'::timestamp with time zone NOT NULL,
    CONSTRAINT tenure_reservations_mark_check CHECK ((mark >= 0))
);
INSERT INTO public.tenure_cluster VALUES ('orders/shards', '\x34');
INSERT INTO public.tenure_cluster VALUES ('orders/opened/1/00000000001073741825', '\x3132372e302e302e313a3432343735');
INSERT INTO public.tenure_cluster VALUES ('orders/opened/0/00000000001073741825', '\x3132372e302e302e313a3432343735');
INSERT INTO public.tenure_cluster VALUES ('orders/opened/3/00000000001073741825', '\x3132372e302e302e313a3432343735');
INSERT INTO public.tenure_cluster VALUES ('orders/opened/2/00000000001073741825', '\x3132372e302e302e313a3432343735');
INSERT INTO public.tenure_cluster VALUES ('orders/moved/3/00000000001073741825/000000', '\x01a561d34487769ed7030007666f7265766572046d696e65000000066c6f636b2d37046d696e650184dcdb010000066c6f636b2d33046d696e650183dcdb0100');
INSERT INTO public.tenure_cluster VALUES ('orders/moved/0/00000000001073741825/000000', '\x01b74eb13e87d030750200066c6f636b2d34046d696e6501e8dbdb010000066c6f636b2d30046d696e6501e8dbdb0100');
INSERT INTO public.tenure_cluster VALUES ('orders/moved/1/00000000001073741825/000000', '\x01242865576e4091820400066c6f636b2d31046d696e6501e6dbdb010000066c6f636b2d35046d696e6501e7dbdb01000006736861726564016101e8dbdb01010006736861726564016201e9dbdb0101');
INSERT INTO public.tenure_cluster VALUES ('orders/moved/2/00000000001073741825/000000', '\x01f05481cd147d3a3d0400066c6f636b2d32046d696e650188dcdb010000077065726d6974730161018bdcdb01020300077065726d6974730162018bdcdb01020300066c6f636b2d36046d696e650189dcdb0100');
INSERT INTO public.tenure_reservations VALUES ('orders/shard-1', 2147483648, '127.0.0.1:42475', '49234f57e3b9048b24ae0da91cc80b99', '-infinity');
INSERT INTO public.tenure_reservations VALUES ('orders/shard-3', 2147483648, '127.0.0.1:42475', 'cac0824a0dfab2ac472d41fc9ab67ff4', '-infinity');
INSERT INTO public.tenure_reservations VALUES ('orders/shard-0', 2147483648, '127.0.0.1:42475', '47e48f31a72cb256cc5d100077c8be49', '-infinity');
INSERT INTO public.tenure_reservations VALUES ('orders/shard-2', 2147483648, '127.0.0.1:42475', '7b51188017995ef3a071c8276a7af8c9', '-infinity');
ALTER TABLE ONLY public.tenure_cluster
    ADD CONSTRAINT tenure_cluster_pkey PRIMARY KEY (name);
ALTER TABLE ONLY public.tenure_reservations
    ADD CONSTRAINT tenure_reservations_pkey PRIMARY KEY (shard);
