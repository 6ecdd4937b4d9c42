/*
 * Error replies that tell of a node's own trouble: its memory is full, it
 * cannot write to its disk. Clients get the error itself. They are also counted
 * and logged here, for those who run the node.
 */
#ifndef KW_PROXY_UPSTREAM_NODE_ERRORS_H
#define KW_PROXY_UPSTREAM_NODE_ERRORS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_node;

enum { KW_NODE_ERRORS_MAX = 12 };

/* Each worker counts for each node. */
struct kw_node_errors {
    uint32_t counts[KW_NODE_ERRORS_MAX];
    uint32_t all;
};

/* Counts an error reply, given with its "-"; the tick logs it. False: the error is not about the node itself. */
bool kw_node_errors_note(struct kw_node *node, const char *text, size_t len);
/* Takes the error line for an internal command. If it is not about the node itself, logs it at once. */
void kw_node_errors_report(struct kw_node *node, const char *line, size_t len);
/* Logs what was counted; called about ten times a second. */
void kw_node_errors_tick(struct kw_node *node);

#endif
