/*
 * Cursors of HSCAN, SSCAN and ZSCAN. A cursor is a position in a hash table whose order differs between processes, so
 * reusing it on a new primary or another replica would miss elements.
 *
 * The proxy therefore tags the cursor's high bits with the node's process. Nodes use only the low bits, so a tagged
 * cursor is forwarded unchanged and also works in scripts and transactions. Those return untagged cursors, which are
 * accepted too. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * Tags the cursor in the complete reply in req->reply. Returns false if the client's cursor came from another process.
 * The reply is then dropped, and the caller must resend `req`, which restarts the scan.
 */
bool kw_request_cursor_tag(struct kw_link *link, struct kw_request *req);
