/* Reads and writes records in the metadata service. */
#include "cli/backup/record.h"

#include <stdio.h>

#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"

const char *kw_backup_record_read(struct kw_cli_context *cli, const char *table, const char *key) {
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "GET", table, key, NULL);
    return kw_cli_command_meta_succeeded(cli, reply) ? kw_redis_reply_string(reply) : NULL;
}

bool kw_backup_record_set_time(struct kw_cli_context *cli, uint64_t taken_s) {
    char text[24];
    (void)snprintf(text, sizeof(text), "%llu", (unsigned long long)taken_s);
    return kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "PUT", "families", KW_BACKUP_TIME_KEY, text, NULL) != NULL ||
           kw_report_error("Warning: Cannot record the time of the backup, so monitoring will not see it: %s",
                           cli->meta->error);
}
