/* Takes and reads snapshots of the replicated state. Not thread-safe, except where noted. */
#pragma once

#include "meta/state/state.h"

/*
 * A snapshot image of the entire state, as pieces to write in order. The pieces are borrowed until the image is freed.
 * Taking an image is fast at any size (table.h).
 */
struct kw_meta_snapshot;
struct kw_meta_snapshot *kw_meta_snapshot_take(struct kw_meta_state *state);
const struct kw_image_piece *kw_meta_snapshot_pieces(const struct kw_meta_snapshot *image, size_t *count);
size_t kw_meta_snapshot_bytes(const struct kw_meta_snapshot *image);
void kw_meta_snapshot_free(struct kw_meta_snapshot *image); /* any thread */

/* Reads a snapshot into a new state, without validating the contents of its tables. Fails as
 * kw_meta_machine_load() does. */
int kw_meta_snapshot_read(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size);
