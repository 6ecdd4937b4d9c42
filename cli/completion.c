/*
 * The script knows the subcommands and their first words by the table; for options it asks the program for its help, so
 * that it tells of the very program that is called.
 */
#include "cli/completion.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cli/report.h"

/* The first words of those commands that have some. */
static const struct {
    const char *command, *words;
} subcommands[] = {
    {"local", "up down status"},
    {"node", "add remove"},
    {"shard", "add remove list"},
    {"ops", "list watch pause resume cancel"},
    {"lock", "list info release watch"},
    {"families", "list set del check"},
    {"library", "load list print"},
    {"meta", "list add remove transfer backup restore"},
    {"completion", "bash"},
};

static int help(void) {
    (void)fputs("usage: keyway-cli completion bash\n"
                "\n"
                "Prints what bash needs to complete commands and options of keyway-cli with the TAB key:\n"
                "\n"
                "  source <(keyway-cli completion bash)      # for now; in ~/.bashrc: for good\n"
                "\n"
                "  --help                    this text\n",
                stdout);
    return KW_EXIT_OK;
}

static void names_print(const struct kw_cli_command *commands, size_t count) {
    for (size_t i = 0; i < count; i++) (void)printf("%s%s", i > 0 ? " " : "", commands[i].name);
}

static void bash_print(const struct kw_cli_command *commands, size_t count) {
    (void)fputs("# Made by `keyway-cli completion bash`.\n"
                "_keyway_cli() {\n"
                "    local word=${COMP_WORDS[COMP_CWORD]} command=${COMP_WORDS[1]} words=\n"
                "    if [ \"${COMP_WORDS[COMP_CWORD - 1]}\" = --by ]; then\n"
                "        words='slots keys bytes load'\n"
                "    elif [ \"$COMP_CWORD\" -eq 1 ]; then\n"
                "        words='",
                stdout);
    names_print(commands, count);
    (void)fputs(
        " help'\n"
        "    elif [[ $word == -* ]]; then\n"
        "        words=$(\"${1/#\\~/$HOME}\" help \"$command\" 2>/dev/null | sed -n 's/^  \\(--[a-z-]*\\).*/\\1/p')\n"
        "    elif [ \"$COMP_CWORD\" -eq 2 ]; then\n"
        "        case $command in\n"
        "            help) words='",
        stdout);
    names_print(commands, count);
    (void)fputs("' ;;\n", stdout);
    for (size_t i = 0; i < KW_ARRAY_LEN(subcommands); i++)
        (void)printf("            %s) words='%s' ;;\n", subcommands[i].command, subcommands[i].words);
    (void)fputs("        esac\n"
                "    fi\n"
                "    mapfile -t COMPREPLY < <(compgen -W \"$words\" -- \"$word\")\n"
                "}\n"
                "complete -o default -F _keyway_cli keyway-cli\n",
                stdout);
}

int kw_cli_completion_run(const struct kw_cli_command *commands, size_t count, int argc, char **argv) {
    if (argc > 1 && (strcmp(argv[argc - 1], "--help") == 0 || strcmp(argv[argc - 1], "-h") == 0)) return help();
    if (argc != 2 || strcmp(argv[1], "bash") != 0) {
        kw_report_error("it is `keyway-cli completion bash`: no other shell is known");
        return KW_EXIT_USAGE;
    }
    bash_print(commands, count);
    return KW_EXIT_OK;
}
