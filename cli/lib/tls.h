/*
 * TLS for every command: redis-cli's options, or the environment. They may stand anywhere on the command line, so they
 * are taken out of it before a command sees it. Main thread.
 */
#ifndef KW_CLI_LIB_TLS_H
#define KW_CLI_LIB_TLS_H

#include <stdbool.h>
#include <stddef.h>

/* Takes the options of TLS out of main's arguments. Returns how many arguments are left; -1: a mistake was reported. */
int kw_cli_tls_take_options(int argc, char **argv);

/* Reads the certificates, if TLS is asked for; kw_tls_dials says for whom. False: what is wrong was reported. */
bool kw_cli_tls_start(void);

/* Prints the options as a paragraph of help. */
void kw_cli_tls_help(void);

/* Puts a relay (base/net/relay.h) behind a socket that is connected to `host`. 0 or a libuv error. */
int kw_cli_tls_secure(int fd, const char *host);

/* Writes why TLS has failed since the last kw_cli_tls_secure. False: it has not. */
bool kw_cli_tls_failure(char *out, size_t size);

#endif
