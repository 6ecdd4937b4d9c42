/*
 * Keeps a late MIGRATE from overwriting keys on the target of a slot migration. A source that was paused in the middle
 * of a batch can send it long after its successor has finished the migration.
 *
 * MIGRATE selects its destination database before it sends any key, so Keyway passes a ticket as the database number.
 * The metadata leader issues a new ticket whenever it opens a window. Tickets are neither saved nor replicated.
 */
#include "module/module.h"

#include <stdio.h>
#include <string.h>

static uint64_t tickets[KW_SLOTS]; /* by the first slot of the window, which is the ticket modulo KW_SLOTS */

/* A ticket is at least 2^61 and less than 2^62. */
static bool parse_ticket(const rm_string *string, uint64_t *ticket) {
    return kw_string_to_number(string, INT64_MAX, ticket) && *ticket >> 61 == 1;
}

/*
 * A Redis replica remembers its primary's last atomic migration. When it is promoted, it deletes the keys in that job's
 * slots unless it owns them, even if they have since been imported again. A failed export is a job that deletes
 * nothing.
 */
static void replace_last_job(rm_context *context) {
    char text[192];
    const char *id = rm.GetMyClusterID();
    if (!id || rm.AvoidReplicaTraffic()) return;
    snprintf(text, sizeof text, "%.40s:%.40s:%.40s:migrate:failed:0-0", id, id, id);
    rm.Replicate(context, "CLUSTER", "Acccc", "SYNCSLOTS", "CONF", "ASM-TASK", text);
}

int kw_import_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t ticket;
    if (argc != 2) return rm.WrongArity(context);
    if (kw_text_is(kw_text_of(argv[1]), "keep")) {
        if (rm.ClusterEnableTrim) replace_last_job(context);
    } else if (parse_ticket(argv[1], &ticket)) {
        tickets[ticket % KW_SLOTS] = ticket;
    } else {
        return rm.ReplyWithError(context, "ERR invalid ticket");
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_imports_revoke(void) {
    memset(tickets, 0, sizeof tickets);
}

void kw_imports_filter_select(rm_command *command) {
    uint64_t ticket;
    if (rm.CommandFilterArgsCount(command) != 2 || !parse_ticket(rm.CommandFilterArgGet(command, 1), &ticket)) return;
    /* After an error, the server would still run the commands that follow. */
    if (tickets[ticket % KW_SLOTS] == ticket)
        rm.CommandFilterArgReplace(command, 1, rm.CreateString(NULL, "0", 1));
    else
        rm.CommandFilterArgReplace(command, 0, rm.CreateString(NULL, "QUIT", strlen("QUIT")));
}
