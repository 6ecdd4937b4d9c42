/*
 * Bounds what a node's clock reads at an instant of ours, from probes whose delays are unknown (Cristian's algorithm).
 * Times are in microseconds. No I/O.
 */
#pragma once

#include "base/base.h"

/* The two clocks' rates may differ by this much. Crystals stay within about a fifth of it. */
enum { KW_CUT_WINDOW_DRIFT_PPM = 500 };

/* The node has read its clock between the two times of ours. */
struct kw_cut_probe {
    int64_t sent_us, node_us, received_us;
};

struct kw_cut_window {
    int64_t from_us, until_us;
};

/* Returns the tightest bounds that all probes allow. `until_us` is the lower one if they contradict each other. */
struct kw_cut_window kw_cut_window_at(const struct kw_cut_probe *probes, size_t count, int64_t instant_us);
