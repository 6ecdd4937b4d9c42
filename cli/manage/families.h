/* `keyway-cli families`: its subcommands that have a file of their own. Main thread. */
#ifndef KW_CLI_MANAGE_FAMILIES_H
#define KW_CLI_MANAGE_FAMILIES_H

/* Looks for keys that break the rules of families. argv[0] is the subcommand. Returns an enum kw_exit. */
int kw_cli_families_check(int argc, char **argv);

#endif
