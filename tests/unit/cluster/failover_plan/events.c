/* The simulator's event queue and random numbers. Events are kept in a min-heap; ties run in posting order. */
#include <stdarg.h>
#include <stdio.h>

#include "sim_events.h"

struct event {
    uint64_t due_ms, nth;
    event_fn *fn;
    int to, self, a;
    unsigned run;
    uint64_t b;
};

enum { EVENTS_MAX = 8192 };

static struct event heap[EVENTS_MAX], deferred[EVENTS_MAX];
static unsigned heap_count, deferred_count;

static bool is_before(const struct event *a, const struct event *b) {
    return a->due_ms != b->due_ms ? a->due_ms < b->due_ms : a->nth < b->nth;
}

static void push(const struct event *event) {
    KW_ASSERT(heap_count < EVENTS_MAX);
    unsigned at = heap_count++;
    for (; at > 0 && is_before(event, &heap[(at - 1) / 2]); at = (at - 1) / 2) heap[at] = heap[(at - 1) / 2];
    heap[at] = *event;
}

static struct event pop(void) {
    struct event first = heap[0], last = heap[--heap_count];
    unsigned at = 0;
    for (unsigned child = 1; child < heap_count; child = 2 * at + 1) {
        if (child + 1 < heap_count && is_before(&heap[child + 1], &heap[child])) child++;
        if (!is_before(&heap[child], &last)) break;
        heap[at] = heap[child];
        at = child;
    }
    heap[at] = last;
    return first;
}

void sim_post(int to, uint64_t in_ms, event_fn *fn, int self, int a, uint64_t b) {
    struct event event = {.due_ms = sim.now_ms + in_ms, .nth = ++sim.count, .fn = fn, .to = to, .self = self, .a = a};
    event.b = b;
    event.run = to >= 0 ? sim.processes[to].run : 0;
    push(&event);
}

static void deliver(const struct event *event) {
    const struct process *process = event->to >= 0 ? &sim.processes[event->to] : NULL;
    if (process && (process->state == DEAD || process->run != event->run)) return;
    if (process && process->state == FROZEN) {
        KW_ASSERT(deferred_count < EVENTS_MAX);
        deferred[deferred_count++] = *event;
    } else {
        event->fn(event->self, event->a, event->b);
    }
}

void sim_run(uint64_t duration_ms) {
    uint64_t until = sim.now_ms + duration_ms;
    while (heap_count > 0 && heap[0].due_ms <= until && !sim.violation) {
        struct event event = pop();
        sim.now_ms = event.due_ms;
        deliver(&event);
    }
    if (!sim.violation) sim.now_ms = until;
}

void sim_thaw(int process) {
    unsigned left = 0;
    sim.processes[process].state = RUNNING;
    for (unsigned i = 0; i < deferred_count; i++) {
        struct event event = deferred[i];
        if (event.to != process) {
            deferred[left++] = event;
            continue;
        }
        event.due_ms = sim.now_ms;
        event.nth = ++sim.count;
        push(&event);
    }
    deferred_count = left;
}

void sim_clear_events(void) {
    heap_count = deferred_count = 0;
}

unsigned sim_pick(unsigned below) {
    sim.random ^= sim.random << 13;
    sim.random ^= sim.random >> 7;
    sim.random ^= sim.random << 17;
    return (unsigned)((sim.random >> 20) % below);
}

bool sim_chance(unsigned per_mille) {
    return per_mille && sim_pick(1000) < per_mille;
}

uint64_t sim_delay_ms(void) {
    return sim_chance(sim.late) ? sim_pick(1500) : sim_pick(3);
}

void sim_trace(const char *format, ...) {
    if (!sim.verbose) return;
    va_list args;
    va_start(args, format);
    printf("%6llu ", (unsigned long long)sim.now_ms);
    vprintf(format, args);
    printf("\n");
    va_end(args);
}

void sim_fail(const char *violation) {
    sim_trace("WRONG: %s", violation);
    if (!sim.violation) sim.violation = violation;
}
