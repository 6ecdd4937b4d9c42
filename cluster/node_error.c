/* The texts are those of Redis 7.0 to 8 and of Valkey 8 and 9. The first row that matches applies. */
#include "cluster/node_error.h"

#include <string.h>

#include "base/arg.h"
#include "base/module_version.h"

enum {
    NOT_RUN = KW_NODE_ERROR_NOT_RUN,
    RETRY = NOT_RUN | KW_NODE_ERROR_RETRY,
    REDIRECT = RETRY | KW_NODE_ERROR_REDIRECT,
    STALLED = RETRY | KW_NODE_ERROR_STALLED,
    READS_ONLY = NOT_RUN | KW_NODE_ERROR_READS_ONLY,
    VERBATIM = KW_NODE_ERROR_VERBATIM,
};

const struct kw_node_error kw_node_error_table[] = {
    {"MOVED", KW_NODE_ERROR_MOVED, REDIRECT | VERBATIM},
    {"ASK", KW_NODE_ERROR_ASK, REDIRECT | VERBATIM},
    {"TRYAGAIN Multiple keys request during rehashing of slot", KW_NODE_ERROR_SPLIT, RETRY | VERBATIM},
    {"TRYAGAIN Slot is being trimmed", KW_NODE_ERROR_TRYAGAIN, RETRY | VERBATIM},
    {"TRYAGAIN", KW_NODE_ERROR_TRYAGAIN, RETRY},
    {"CLUSTERDOWN Hash slot not served", KW_NODE_ERROR_UNSERVED, RETRY | VERBATIM},
    {"CLUSTERDOWN The cluster is down", KW_NODE_ERROR_CLUSTERDOWN, RETRY | VERBATIM},
    {"CLUSTERDOWN", KW_NODE_ERROR_CLUSTERDOWN, RETRY},
    {"LOADING Redis is loading the dataset in memory", KW_NODE_ERROR_LOADING, STALLED | VERBATIM},
    {"LOADING Valkey is loading the dataset in memory", KW_NODE_ERROR_LOADING, STALLED | VERBATIM},
    {"LOADING " KW_NO_LEASE, KW_NODE_ERROR_LOADING, STALLED | VERBATIM},
    {"LOADING", KW_NODE_ERROR_LOADING, STALLED},
    {"BUSY", KW_NODE_ERROR_BUSY, STALLED | VERBATIM},
    {"MASTERDOWN Link with MASTER is down", KW_NODE_ERROR_MASTERDOWN, RETRY | VERBATIM},
    {"MASTERDOWN", KW_NODE_ERROR_MASTERDOWN, RETRY},
    {"READONLY You can't write against a read only replica", KW_NODE_ERROR_READONLY, RETRY | VERBATIM},
    {"READONLY", KW_NODE_ERROR_READONLY, RETRY},
    {"ERR WAIT cannot be used with replica instances", KW_NODE_ERROR_DEMOTED, RETRY | VERBATIM},
    {"UNBLOCKED force unblock from blocking operation, instance state changed", KW_NODE_ERROR_DEMOTED,
     RETRY | VERBATIM},

    {"OOM", KW_NODE_ERROR_OOM, READS_ONLY},
    {"MISCONF", KW_NODE_ERROR_MISCONF, READS_ONLY},
    {"NOREPLICAS", KW_NODE_ERROR_NOREPLICAS, READS_ONLY},

    {"NOAUTH", KW_NODE_ERROR_NOAUTH, NOT_RUN},
    {"WRONGPASS", KW_NODE_ERROR_WRONGPASS, NOT_RUN},
    {"NOPERM", KW_NODE_ERROR_NOPERM, NOT_RUN},
    {"ERR max number of clients", KW_NODE_ERROR_MAXCLIENTS, NOT_RUN},
    {"NOSCRIPT", KW_NODE_ERROR_NOSCRIPT, NOT_RUN},
    {"EXECABORT", KW_NODE_ERROR_EXECABORT, NOT_RUN},
    {"UNBLOCKED", KW_NODE_ERROR_UNBLOCKED, NOT_RUN},

    /* A script's call gets these too, so only the rest of the text shows whether the command has run. */
    {"LOCKED", KW_NODE_ERROR_MODULE, 0},
    {"ERR unknown command 'KW.", KW_NODE_ERROR_MODULE, 0},
    {"ERR wrong number of arguments for 'kw.", KW_NODE_ERROR_MODULE, 0},
    {NULL, KW_NODE_ERROR_OTHER, 0},
};

static bool matches(const char *text, size_t len, const char *start) {
    if (len == 0 || text[0] != start[0] || !kw_starts_with(text, len, start)) return false;
    size_t end = strlen(start);
    return strchr(start, ' ') || end == len || text[end] == ' ' || text[end] == '\r';
}

static const struct kw_node_error *find(const char *text, size_t len) {
    const struct kw_node_error *row = kw_node_error_table;
    while (row->text && !matches(text, len, row->text)) row++;
    return row;
}

const struct kw_node_error *kw_node_error_find(const char *reply, size_t len) {
    if (len == 0 || reply[0] != '-') return &kw_node_error_table[KW_ARRAY_LEN(kw_node_error_table) - 1];
    return find(reply + 1, len - 1);
}

const struct kw_node_error *kw_node_error_find_text(const char *text) {
    return find(text, strlen(text));
}

bool kw_node_error_is_from_script(const char *reply, size_t len) {
    static const char mark[] = "script: ";
    return memmem(reply, len, mark, sizeof(mark) - 1) != NULL;
}
