/*
 * Shares out the file descriptors: one for each client, and a reserve for everything else (links to nodes, files, the
 * log). Clients must never use the reserve, or the process would accept clients that it cannot serve.
 */
#ifndef KW_BASE_NET_DESCRIPTORS_H
#define KW_BASE_NET_DESCRIPTORS_H

#include <stddef.h>

struct kw_descriptors {
    long long clients; /* how many clients may be connected; at most the wanted number, at least 1 */
    int end;           /* a client whose descriptor has this number or a higher one uses the reserve */
    int links_end;     /* the same for a link that serves only one client: such links may use half of the reserve */
};

/*
 * Raises the process's limit so that `wanted` clients and the reserve fit, and returns what is possible. Asks for twice
 * as many clients where the system allows it, because some clients hold a link to a node of their own. The reserve is
 * at most half of the limit. Main thread.
 */
struct kw_descriptors kw_descriptors_ask(long long wanted, long long reserve);

/* Does the same, and logs a warning when fewer clients fit than wanted. */
struct kw_descriptors kw_descriptors_fit(long long wanted, long long reserve);

/*
 * The number that the process's next descriptor will have: the system always gives the lowest free one. `any` is an
 * open descriptor.
 */
int kw_descriptors_next(int any);

/*
 * For CONFIG SET maxclients. Returns 0, or KW_ELIMIT with Redis's error text in `why` when the system does not allow so
 * many clients.
 */
int kw_descriptors_judge(long long wanted, long long reserve, char *why, size_t why_size);

#endif
