"""totora within web servers, task queues and test tools, set up as
docs/appendix/guide/web-services.md and their own pages say.
"""
