/* The link of a client to a node (src/node/client/calls.rs, src/node/server/link.rs).
 *
 * A caller waits for one lock. It may leave, and its process may die. Another caller may keep the
 * link busy. The client may cancel the wait and still want it, as when its shard leaves and comes
 * back. Frames and answers are lost, duplicated and reordered. The node may take the client for
 * silent at any time, and may forget the link. Each frame brings a `reply` function, as over
 * `receive_with`.
 *
 * Checked: from any state, some rounds without faults give a living caller its verdict, and end
 * the wait of a caller that has gone. Each `reply` function is called once.
 *
 * Left out: credits, routes, and what a request does. A repeated request is harmless. Each reply is
 * a parcel of its own, and an answer acknowledges only the last frame.
 */

#ifndef FRAMES
#define FRAMES 3
#endif
#ifndef INCARNATIONS
#define INCARNATIONS 2
#endif
#define REPLIES 3
#define ROUNDS 8

#define QUEUED 1
#define LATER 2
#define VERDICT 3

typedef Frame { byte number, incarnation, received; bool has_request, has_cancel, has_gap };
/* It has the replies above `from`, up to `to`. `log` has two bits for each. */
typedef Answer { byte incarnation, frame, from, to; int log };

/* The network keeps each frame, and one answer for a late delivery. */
Frame frames[FRAMES];
Answer late;
/* What one step works on. */
Frame frame, no_frame;
Answer answer, no_answer;
byte reply, round;
bool has_answer;

/* The client. `request_in` and `cancel_in` are frames that are not acknowledged yet. */
bool awaits = true, is_dead, is_busy, request_is_due = true, cancel_is_due, has_gap;
byte numbers, known, request_in, cancel_in;
/* It has the replies up to `received`, and each with a bit in `arrived`. */
byte received;
short arrived;

/* The node. It keeps the replies above `acknowledged`. */
bool has_link, waits, has_function;
byte incarnation, last_frame, acknowledged, sent, replies, uncalled;
int log;

inline copy_frame(a, b) {
    a.number = b.number; a.incarnation = b.incarnation; a.received = b.received;
    a.has_request = b.has_request; a.has_cancel = b.has_cancel; a.has_gap = b.has_gap
}

inline copy_answer(a, b) {
    a.incarnation = b.incarnation; a.frame = b.frame; a.from = b.from; a.to = b.to; a.log = b.log
}

#ifdef NO_KEEP_ALIVE
#define IS_OPEN request_in
#else
#define IS_OPEN (awaits || is_busy)
#endif
#define SENDS (!is_dead && (IS_OPEN || request_is_due || cancel_is_due || cancel_in))

inline make_frame(is_overdue) {
    numbers++;
    frame.number = numbers; frame.incarnation = known; frame.received = received;
    frame.has_gap = has_gap;
#ifdef REQUEST_SENT_ONCE
    frame.has_request = request_is_due;
#else
    frame.has_request = request_is_due || is_overdue && request_in;
#endif
#ifdef CANCEL_SENT_ONCE
    frame.has_cancel = cancel_is_due;
#else
    frame.has_cancel = cancel_is_due || is_overdue && cancel_in;
#endif
    request_in = (frame.has_request -> numbers : request_in);
    cancel_in = (frame.has_cancel -> numbers : cancel_in);
    request_is_due = false; cancel_is_due = false; has_gap = false
}

inline end_call() { awaits = false; request_is_due = false; request_in = 0 }

#ifdef LATE_INCARNATION
#define IS_NEW (answer.incarnation != known)
#else
#define IS_NEW (answer.incarnation > known)
#endif

inline take_answer() {
    if
    :: IS_NEW ->
        known = answer.incarnation; received = 0; arrived = 0;
#ifndef NOT_SAID_AGAIN
        request_is_due = awaits && !request_in
#endif
    :: else
    fi;
    if
    :: answer.incarnation == known ->
#ifdef EARLIER_FRAMES_TOO
        request_in = (request_in <= answer.frame -> 0 : request_in);
#else
        request_in = (request_in == answer.frame -> 0 : request_in);
#endif
        cancel_in = (cancel_in == answer.frame -> 0 : cancel_in);
        /* An answer without replies has its number too: the last reply may be the lost one. */
#ifdef GAP_NEEDS_A_REPLY
        has_gap = answer.from > received && answer.to > answer.from;
#else
        has_gap = answer.from > received;
#endif
        do
        :: answer.from < answer.to ->
            reply = (arrived >> answer.from & 1 -> 0 : answer.log >> 2 * answer.from & 3);
            arrived = arrived | 1 << answer.from;
            answer.from++;
            if
            :: awaits && reply == VERDICT -> end_call();
#ifndef OVERTAKEN_VERDICT
                /* A later reply that has come first may have been the "queued" of a copy. */
                cancel_is_due = cancel_is_due || arrived >> answer.from
#endif
            :: awaits && reply == LATER -> request_is_due = true; request_in = 0
#ifdef REPLY_ACKNOWLEDGES
            :: awaits && reply == QUEUED -> request_in = 0
#endif
#ifndef CANCELS_ONCE
            :: !awaits && reply == QUEUED -> cancel_is_due = true
#endif
            :: else
            fi
        :: answer.from == answer.to && arrived >> received & 1 -> received++
        :: else -> break
        od;
        reply = 0
    :: else
    fi
}

/* Calls a `reply` function. */
inline make_answer() {
    assert(uncalled > 0);
    uncalled--;
    answer.incarnation = incarnation; answer.frame = last_frame;
    answer.from = sent; answer.to = replies; answer.log = log;
    sent = replies;
#ifdef REPLIES_NOT_KEPT
    acknowledged = sent;
#endif
    has_answer = true
}

inline add_reply(kind) { log = log | kind << 2 * replies; replies++ }

inline push() {
    if
    :: has_function -> make_answer();
#ifndef FUNCTION_STAYS
        has_function = false
#endif
    :: else
    fi
}

inline take_frame() {
    incarnation = incarnation + !has_link; has_link = true;
    uncalled++;
    last_frame = frame.number;
    if
#ifdef ANY_ACKNOWLEDGEMENT
    :: frame.received > acknowledged ->
#else
    :: frame.received > acknowledged && frame.incarnation == incarnation ->
#endif
        acknowledged = (frame.received < replies -> frame.received : replies)
    :: else
    fi;
    sent = (frame.has_gap || sent < acknowledged -> acknowledged : sent);
    if
    :: frame.has_cancel && waits -> waits = false;
#ifndef SILENT_CANCELLATION
        add_reply(LATER)
#endif
    :: else
    fi;
    if
    :: frame.has_request && !waits -> waits = true; add_reply(QUEUED)
    :: else
    fi;
    if
    /* The function of a mere keep-alive replaces the one that is kept. */
    :: waits && sent == replies && !frame.has_request && frame.incarnation == incarnation ->
#ifdef FUNCTION_REPLACED
        has_function = false;
#endif
        push(); has_function = true
    :: else -> make_answer()
    fi
}

inline grant() { waits = false; add_reply(VERDICT); push() }

inline withdraw() {
    waits = false;
#ifndef SILENT_WITHDRAWAL
    add_reply(LATER);
#endif
    push()
}

inline forget() {
#ifndef FUNCTION_FORGOTTEN
    push();
#endif
    has_link = false; waits = false; has_function = false;
    last_frame = 0; acknowledged = 0; sent = 0; replies = 0; log = 0
}

/* An answer arrives at once or is lost. A copy of it may arrive later. */
inline carry_answer() {
    if
    :: has_answer ->
        if
        :: d_step { copy_answer(late, answer) }
        :: true
        fi;
        if
        :: d_step { take_answer() }
        :: true
        fi
    :: else
    fi
}

inline deliver() {
    if
    :: has_answer && !is_dead -> take_answer()
    :: else
    fi;
    has_answer = false
}

inline calm_down() {
    round = 0;
    for (round : 1 .. ROUNDS) {
        if
        :: SENDS -> make_frame(true); take_frame()
#ifndef NO_WITHDRAWAL
        :: !SENDS && waits -> withdraw()
#endif
        :: else
        fi;
        deliver();
        if
        :: waits && awaits && !is_dead -> grant(); deliver()
        :: else
        fi
    }
    assert(is_dead || !awaits);
    assert(!waits);
    forget();
    assert(uncalled == 0)
}

inline clear() { copy_frame(frame, no_frame); copy_answer(answer, no_answer); has_answer = false }

active proctype link() {
    do
    :: atomic {
        if
        :: d_step { numbers < FRAMES ->
            make_frame(true); copy_frame(frames[numbers - 1], frame) }
        :: d_step { numbers < FRAMES && (request_in || cancel_in) ->
            make_frame(false); copy_frame(frames[numbers - 1], frame) }
        :: numbers && replies < REPLIES && (has_link || incarnation < INCARNATIONS) ->
            do
            :: round + 1 < numbers -> round++
            :: break
            od;
            has_answer = false;
            d_step { copy_frame(frame, frames[round]); round = 0; take_frame() }
        :: d_step { late.incarnation -> copy_answer(answer, late); take_answer() }
        :: d_step { waits && replies < REPLIES -> grant() }
        :: d_step { waits && replies < REPLIES -> withdraw() }
        :: d_step { has_link -> forget() }
        :: d_step { awaits -> end_call(); cancel_is_due = numbers > 0 }
        :: d_step { awaits && numbers == 1 -> cancel_is_due = true }
        fi;
        carry_answer();
        d_step { clear() } }
    :: break
    od;
    atomic {
        if
        :: is_dead = true
        :: is_busy = true
        :: true
        fi;
        has_answer = false;
        d_step { calm_down() } }
}
