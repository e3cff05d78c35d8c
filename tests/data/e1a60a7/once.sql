CREATE TABLE public.once_outcomes (
    name text NOT NULL,
    key text NOT NULL,
    token bigint NOT NULL,
    outcome text,
    at timestamp with time zone DEFAULT now() NOT NULL
);
INSERT INTO public.once_outcomes VALUES ('payments', 'text', 1, 'receipt 1', '2026-12-25 11:23:19.164271+00');
INSERT INTO public.once_outcomes VALUES ('payments', 'none', 1, NULL, '2026-12-25 11:23:19.166369+00');
ALTER TABLE ONLY public.once_outcomes
    ADD CONSTRAINT once_outcomes_pkey PRIMARY KEY (name, key);
