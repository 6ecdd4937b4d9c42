/*
 * Keeps a late MIGRATE from overwriting keys on the target of a slot migration. Without tickets:
 *
 *   1. The source freezes in the middle of a batch, and is replaced.
 *   2. Its successor finishes the migration, and clients write to those keys on the target.
 *   3. The former source resumes and sends its batch, which replaces those writes with old values.
 *
 * MIGRATE selects its destination database before it sends any key, so Keyway passes a ticket as the database number.
 * The metadata leader issues a new ticket whenever it opens a window. Tickets are neither saved nor replicated.
 */
#include "module/migration/migrate_ticket.h"

#include <string.h>

#include "cluster/slot.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"

static uint64_t tickets[KW_SLOT_COUNT]; /* by the first slot of the window, which is the ticket modulo KW_SLOT_COUNT */

/* A ticket is at least 2^61 and less than 2^62. */
static bool parse_ticket(const rm_string *string, uint64_t *ticket) {
    if (!kw_string_to_number(string, INT64_MAX, ticket)) return false;
    return *ticket >> 61 == 1;
}

static bool is_current(uint64_t ticket) {
    return tickets[ticket % KW_SLOT_COUNT] == ticket;
}

static int check_command(rm_context *context, const rm_string *text) {
    uint64_t ticket;
    if (!parse_ticket(text, &ticket)) return rm.ReplyWithError(context, "ERR invalid ticket");
    return rm.ReplyWithLongLong(context, is_current(ticket));
}

int kw_migrate_ticket_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t ticket;
    if (argc == 3 && kw_text_is(kw_text_of(argv[1]), "check")) return check_command(context, argv[2]);
    if (argc != 2) return rm.WrongArity(context);
    if (kw_text_is(kw_text_of(argv[1]), "keep")) {
        kw_atomic_migration_replace_last_job(context);
    } else if (parse_ticket(argv[1], &ticket)) {
        tickets[ticket % KW_SLOT_COUNT] = ticket;
    } else {
        return rm.ReplyWithError(context, "ERR invalid ticket");
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

void kw_migrate_ticket_revoke_all(void) {
    memset(tickets, 0, sizeof(tickets));
}

bool kw_migrate_ticket_filter_select(rm_command *command) {
    uint64_t ticket;
    if (rm.CommandFilterArgsCount(command) != 2) return false;
    if (!parse_ticket(rm.CommandFilterArgGet(command, 1), &ticket)) return false;

    /* An old ticket closes the connection. After a mere error, the server would still restore the keys that follow. */
    if (is_current(ticket))
        kw_argument_replace(command, 1, KW_TEXT("0"));
    else
        kw_argument_replace(command, 0, KW_TEXT("QUIT"));
    return true;
}
