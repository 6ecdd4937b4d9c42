/* Delays the node's output after a stall, so that the next slow command cannot overtake the requests that have waited.
 */
#pragma once

/* Call it on the main thread before and after each sleep, after the hooks of the lease. It cannot fail. */
void kw_output_delay_on_loop(bool after_sleep);
