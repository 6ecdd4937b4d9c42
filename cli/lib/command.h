/* The table of subcommands: one row each, one file each. */
#ifndef KW_CLI_LIB_COMMAND_H
#define KW_CLI_LIB_COMMAND_H

struct kw_cli_command {
    const char *name;
    const char *group; /* its heading in the top-level help; the rows of a group are adjacent */
    /* argv[0] is the command's own name. Returns an enum kw_exit. */
    int (*run)(int argc, char **argv);
};

int kw_cli_command_local(int argc, char **argv);
int kw_cli_command_status(int argc, char **argv);
int kw_cli_command_doctor(int argc, char **argv);
int kw_cli_command_slots(int argc, char **argv);
int kw_cli_command_bigkeys(int argc, char **argv);
int kw_cli_command_hotkeys(int argc, char **argv);
int kw_cli_command_top(int argc, char **argv);
int kw_cli_command_import(int argc, char **argv);
int kw_cli_command_meta(int argc, char **argv);
int kw_cli_command_create(int argc, char **argv);
int kw_cli_command_attach(int argc, char **argv);
int kw_cli_command_detach(int argc, char **argv);
int kw_cli_command_failover(int argc, char **argv);
int kw_cli_command_advice(int argc, char **argv);
int kw_cli_command_databases(int argc, char **argv);
int kw_cli_command_families(int argc, char **argv);
int kw_cli_command_node(int argc, char **argv);
int kw_cli_command_shard(int argc, char **argv);
int kw_cli_command_reshard(int argc, char **argv);
int kw_cli_command_rebalance(int argc, char **argv);
int kw_cli_command_ops(int argc, char **argv);
int kw_cli_command_snapshot(int argc, char **argv);
int kw_cli_command_lock(int argc, char **argv);
int kw_cli_command_library(int argc, char **argv);

#endif
