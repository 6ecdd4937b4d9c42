-- Gives the node the highest config epoch. Without the deadline, a primary that was frozen and replaced could outbid its
-- successor when it resumes, and get its slots back with stale data.
--#include ../deadline
return redis.call('CLUSTER', 'BUMPEPOCH')
