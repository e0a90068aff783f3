"""The public interface of zenmesh."""
