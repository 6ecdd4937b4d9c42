/* What families.c and family_change.c share. */
#ifndef KW_PROXY_META_FAMILIES_INTERNAL_H
#define KW_PROXY_META_FAMILIES_INTERNAL_H

#include "proxy/meta/families.h"
#include "raft/client/meta_client.h"

/* Table `families` has one record for all of them, because their order counts. */
#define KW_FAMILIES_ROW      "of-all-proxies"
#define KW_FAMILIES_CHANGE   "change"
#define KW_FAMILIES_WATCHING "watch"
#define KW_FAMILIES_HOLDING  "hold"
#define KW_FAMILIES_FORCING  "force"

/* What the service says. */
struct kw_families_state {
    uint64_t version; /* of those in force; 0: nobody has said anything */
    char *lines;      /* own; those in force */
    uint64_t change;  /* version of the phase; 0: there is no change */
    enum kw_family_phase phase;
    char *next;  /* own; the families to come */
    bool others; /* there are other proxies */
};

/* A change that begins here. */
struct kw_family_change {
    enum { KW_CHANGE_NONE, KW_CHANGE_WRITES, KW_CHANGE_ASKS, KW_CHANGE_IDLE, KW_CHANGE_COMMITS, KW_CHANGE_ENDS } step;
    enum kw_family_phase phase;
    uint64_t from;    /* version of the families that it replaces; 0: nobody has said anything */
    uint64_t version; /* of the phase's record; 0: there is none */
    char *next;       /* own; the families to come */
    uint64_t began_ms;
    bool asked;
    bool refused;  /* by a proxy, which has written that into the record */
    char why[600]; /* why it has failed; "": it has not */
    kw_family_done *done;
    void *ctx;
    uv_timer_t timer;
};

struct kw_families_follow {
    struct kw_meta_client *client; /* borrowed */
    const char *id;                /* borrowed */
    struct kw_family_hooks hooks;
    struct kw_families_state told;
    char *in_force; /* own; the lines of those in force here */
    bool judged;    /* the configuration agrees with the whole */
    bool open;      /* clients may come */
    bool loaded;    /* the service's families have been in force here at least once */
    bool leaving;   /* the process ends */
    bool asked, ask_again;
    bool busy;        /* a phase is being entered */
    uint64_t entered; /* version of the phase that was entered last; 0: none is in force */
    bool agreed;      /* and gone along with */
    unsigned waits;   /* how often the first proxy with families has waited for others */
    uv_timer_t repeat;
    struct kw_family_change change;
    unsigned handles; /* that are not closed yet */
    bool closing;
};

/* Reads the reply to FAMILY STATE. False: it is an error, or has another form. */
bool kw_families_read_state(struct kw_families_state *state, const char *reply, size_t len);
void kw_families_state_deinit(struct kw_families_state *state);

/* The families in force here have changed. */
void kw_family_change_applied(struct kw_families_follow *follow);

#endif
