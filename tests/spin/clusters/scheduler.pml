/*
 * Three clients queue for the time of scripts (src/server/scheduler.rs). No client sleeps through its turn.
 *
 * Each atomic step is one hold of the queue's mutex. The order of the queue is abstract: each change, and the charge for a run, may
 * make any client that waits the next. A client whose turn has come has a timer for the rest, so that counts as awake.
 *
 *   LATE_WAKER       a client stores its waker after it has released the mutex
 *   SILENT_LEAVE     a client that disconnects wakes nobody
 *   SILENT_ENQUEUE   a client that queues again wakes nobody
 *   SILENT_CHARGE    the charge for a client without a place changes the order, and wakes nobody
 */

#define NONE 3

bool is_queued[3], has_waker[3], is_asleep[3], is_changing[3];
byte next = NONE;

inline reorder() {
    if
    :: is_queued[0] -> next = 0
    :: is_queued[1] -> next = 1
    :: is_queued[2] -> next = 2
    :: else -> next = NONE
    fi
}

inline change_place(queues, wakes) {
    is_queued[_pid] = queues; has_waker[_pid] = false; is_asleep[_pid] = false; is_changing[_pid] = false;
    reorder();
    if
    :: wakes && next != NONE && has_waker[next] -> has_waker[next] = false; is_asleep[next] = false
    :: else
    fi
}

#ifndef SILENT_LEAVE
#define SILENT_LEAVE 0
#endif
#ifndef SILENT_ENQUEUE
#define SILENT_ENQUEUE 0
#endif

active [3] proctype client() {
    do
    :: atomic { !is_queued[_pid] -> change_place(true, true) }
#ifdef SILENT_CHARGE
    :: atomic { !is_queued[_pid] -> reorder() }
#endif
#ifdef LATE_WAKER
    :: is_queued[_pid] && !is_asleep[_pid] && next != _pid -> atomic { has_waker[_pid] = true; is_asleep[_pid] = true }
#else
    :: atomic { is_queued[_pid] && !is_asleep[_pid] -> has_waker[_pid] = true; is_asleep[_pid] = next != _pid }
#endif
    :: !is_asleep[_pid] && next == _pid ->
        /* It runs, and is charged. Then it is done, or was preempted. */
        atomic { is_changing[_pid] = true; reorder() };
        atomic { if :: change_place(false, true) :: change_place(true, !SILENT_ENQUEUE) fi }
    :: atomic { is_queued[_pid] -> change_place(false, !SILENT_LEAVE) }
    od
}

active proctype observer() {
    assert(next == NONE || !is_asleep[next] || is_changing[0] || is_changing[1] || is_changing[2])
}
