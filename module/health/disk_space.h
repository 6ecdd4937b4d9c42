/* Reports the free and total space of the file system that holds the server's data. */
#pragma once

#include "module/server/api.h"

/* Adds two fields to INFO keyway, in bytes, or none if the space is unknown. Call it on the main thread. */
void kw_disk_space_print_info(rm_info_context *info);
