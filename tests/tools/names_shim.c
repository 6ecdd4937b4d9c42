/*
 * An LD_PRELOAD library that replaces a program's resolver for DNS failure tests. getaddrinfo() looks up host names in
 * the file NAMES_SHIM_FILE, which has one "name address" pair per line. An unlisted name fails with EAI_AGAIN. The
 * address "hang" blocks for five seconds and then fails the same way.
 */
#include <arpa/inet.h>
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef int getaddrinfo_fn(const char *, const char *, const struct addrinfo *, struct addrinfo **);

static int is_address(const char *node) {
    struct in6_addr any;
    return inet_pton(AF_INET, node, &any) == 1 || inet_pton(AF_INET6, node, &any) == 1;
}

/* Looks up the address of `node`. Returns 0 if the name is not listed. */
static int find(const char *node, char address[64]) {
    char name[256];
    const char *path = getenv("NAMES_SHIM_FILE");
    FILE *file = path ? fopen(path, "re") : NULL;
    int found = 0;
    if (!file) return 0;
    while (!found && fscanf(file, "%255s %63s", name, address) == 2) found = strcmp(name, node) == 0;
    fclose(file);
    return found;
}

int getaddrinfo(const char *restrict node, const char *restrict service, const struct addrinfo *restrict hints,
                struct addrinfo **restrict out) {
    void *symbol = dlsym(RTLD_NEXT, "getaddrinfo");
    getaddrinfo_fn *real;
    char address[64];
    memcpy(&real, &symbol, sizeof(real));
    if (!node || is_address(node)) return real(node, service, hints, out);
    if (!find(node, address)) return EAI_AGAIN;
    if (strcmp(address, "hang") != 0) return real(address, service, hints, out);
    sleep(5);
    return EAI_AGAIN;
}
