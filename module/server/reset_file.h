/* Remembers the node's last CLUSTER RESET, which its data files may predate. Main thread only. */
#pragma once

#include <stdint.h>

/* Returns a number that identifies the last reset that was recorded under the node's ID, or 0 if there is none. */
uint64_t kw_reset_file_read(void);
/* Records a reset, and waits for the disk. Logs a failure. */
void kw_reset_file_write(void);
