/* The server's signal handlers expect its own threads, so a new one inherits a mask that blocks all signals. */
#include "module/server/thread.h"

#include <pthread.h>
#include <signal.h>

int kw_server_thread_start(void *(*run)(void *unused)) {
    sigset_t all, before;
    pthread_t thread;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = pthread_create(&thread, NULL, run, NULL);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return error;
}
