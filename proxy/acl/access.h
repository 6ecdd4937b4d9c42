/*
 * Holds a client to the rights and limits of its user. Only sessions that are marked `checked` come here, with the
 * words as they were sent: before keys get other names, and before anything is planned. Worker's thread.
 */
#ifndef KW_PROXY_ACL_ACCESS_H
#define KW_PROXY_ACL_ACCESS_H

#include <stdbool.h>
#include <stddef.h>

#include "cluster/acl/check.h"

struct kw_session;

/* Why a client is refused while the users are not final; behind the code of the error. */
#define KW_USERS_UNKNOWN                                                                                               \
    " Keyway has not loaded the users from the metadata service yet. The command did not run. Try again."

/* Whether the command may run now. If not, `error` is the reply, and ACL LOG knows. */
bool kw_access_allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                      struct kw_str *error);

/* Whether a command may flow to its node while it arrives. If not, it is judged when it is whole. */
bool kw_access_allows_stream(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc, size_t have);

/*
 * Whether a command that was queued under other rights may still run. `argv` is as it would go to the node, and is
 * changed. If not, `error` is its reply.
 */
bool kw_access_allows_queued(struct kw_session *session, struct kw_arg *argv, size_t argc, struct kw_str *error);

/* For a client that has not logged in: whether the default user needs no password by now. Else `error` is the reply. */
bool kw_access_is_open(struct kw_session *session, struct kw_str *error);

/* AUTH, and HELLO with AUTH. `command` is its first word. False: `error` is the reply. */
bool kw_access_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name,
                     const struct kw_arg *password, struct kw_str *error);

/* ---- log.c */

/* Counts a refusal, and keeps it for ACL LOG. */
void kw_acl_log(struct kw_session *session, const struct kw_verdict *verdict, bool in_script);
/* The same for a wrong user or password. The client's next command is delayed. */
void kw_acl_log_login(struct kw_session *session, const struct kw_arg *command, const struct kw_arg *name);

#endif
