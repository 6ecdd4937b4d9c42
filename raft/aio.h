/*
 * Moves libraft's io_destroy(2) calls to another thread. libraft makes one for each closed log segment and each
 * snapshot, and each would block the event loop for 30 to 40 ms.
 */
#pragma once

/* Enables the offload. Call it before starting libraft. */
void kw_aio_offload(void);
