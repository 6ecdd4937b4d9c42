/*
 * Puts a set of users in force. Each worker gets it as a message and goes through its sessions at once, so no command
 * has to ask whether its user is still the same.
 */
#ifndef KW_PROXY_ACL_PUBLISH_H
#define KW_PROXY_ACL_PUBLISH_H

struct kw_server;
struct kw_users;

/*
 * Takes the reference. As in Redis, clients are closed whose user is gone, or has lost a channel that they are
 * subscribed to. Main thread.
 */
void kw_users_publish(struct kw_server *server, struct kw_users *users);

#endif
