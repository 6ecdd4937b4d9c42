/* Handlers for ACL. See proxy/session/call.h. */
#ifndef KW_PROXY_ACL_HANDLERS_H
#define KW_PROXY_ACL_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_acl_setuser, kw_cmd_acl_deluser, kw_cmd_acl_load, kw_cmd_acl_save, kw_cmd_acl_log,
    kw_cmd_acl_whoami, kw_cmd_acl_users, kw_cmd_acl_list, kw_cmd_acl_getuser, kw_cmd_acl_dryrun, kw_cmd_acl_cat,
    kw_cmd_acl_genpass;

#endif
