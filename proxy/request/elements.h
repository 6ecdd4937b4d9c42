/* Takes replies apart without parsing them: the elements of an array, one after the other, from the front of a queue.
 */
#ifndef KW_PROXY_REQUEST_ELEMENTS_H
#define KW_PROXY_REQUEST_ELEMENTS_H

#include <stddef.h>

#include "base/buffer.h"

struct kw_worker;

/* Takes the header line ("*3\r\n", ":5\r\n") off the front and returns its number. -2: there is no such line. */
long long kw_take_header(struct kw_worker *worker, struct kw_outq *q, char type);

/* Bytes of the element at the front; 0 when it is not complete. */
size_t kw_element_bytes(const struct kw_outq *q);

#endif
