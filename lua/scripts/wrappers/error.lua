-- Fails with the message in ARGV[1]. In a transaction, this puts an error at the right position among the replies.
return { err = ARGV[1] }
