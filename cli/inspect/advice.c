/* `keyway-cli advice`: which keys keep meeting over slots at a proxy, and what to type to make that free. */
#include <stdio.h>

#include "base/str.h"
#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/proxy_list.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"

static void print_row(const redisReply *row) {
    long long all = kw_cli_map_int(row, "commands", 0), served = all - kw_cli_map_int(row, "refused", 0);
    struct kw_str example = {0};
    kw_cli_json_value(&example, kw_cli_map_get(row, "example")); /* names may have any bytes */
    printf("%s: %lld cross-slot command%s, for example %s\n", kw_cli_map_text(row, "keys"), all, KW_CLI_PLURAL(all),
           example.data);
    if (served > 0) {
        printf("  Average: %.2fms, %.1f attempts per command\n",
               (double)kw_cli_map_int(row, "total_us", 0) / 1000 / (double)served,
               (double)kw_cli_map_int(row, "runs", 0) / (double)served);
    }
    if (served < all) printf("  Rejected with CROSSSLOT: %lld\n", all - served);
    printf("  To avoid the cross-slot overhead: %s\n  (%s)\n", kw_cli_map_text(row, "advice"),
           kw_cli_map_text(row, "effect"));
    kw_str_deinit(&example);
}

static void print(const redisReply *rows) {
    if (kw_cli_list_len(rows) == 0)
        puts("This proxy has not recorded any commands that need atomic cross-slot execution.");
    for (size_t i = 0; i < kw_cli_list_len(rows); i++) {
        if (i > 0) puts("");
        print_row(kw_cli_list_at(rows, i));
    }
}

int kw_cli_command_advice(int argc, char **argv) {
    static const struct kw_cli_proxy_list command = {"advice", print};
    return kw_cli_proxy_list(&command, argc, argv);
}
