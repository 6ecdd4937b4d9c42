-- Precedes the scripts of a migration, which must get past the locks of transactions and of their own batch.
redis.pcall('KW.ENTER')
