"""`fence()` reloads the objects that an ORM session has cached."""

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import folkmoot
from folkmoot.integrations import sql

Base = orm.declarative_base()


class Account(Base):
    __tablename__ = "accounts"
    id = sa.Column(sa.Integer, primary_key=True)
    balance = sa.Column(sa.Integer, nullable=False)
    cards = orm.relationship("Card", cascade="all")
    strict_cards = orm.relationship("Card", lazy="raise", viewonly=True)


class Card(Base):
    __tablename__ = "cards"
    id = sa.Column(sa.Integer, primary_key=True)
    account_id = sa.Column(sa.ForeignKey("accounts.id"))
    account = orm.relationship(Account, viewonly=True)


LOAD = sa.select(Account).options(
    orm.selectinload(Account.cards).selectinload(Card.account),
    orm.selectinload(Account.strict_cards),
)


@pytest.fixture
def engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/bank", poolclass=sa.NullPool)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        sql.create_table(session)
        session.add(Account(id=1, balance=100, cards=[Card(id=1), Card(id=2)]))
    return engine


def write_as_another_holder(engine):
    with engine.begin() as connection:
        sql.fence(connection, "account", 2)
        connection.execute(sa.update(Account).values(balance=90))
        connection.execute(sa.update(Card).where(Card.id == 2).values(id=3))


def assert_current(account):
    assert account.balance == 90
    assert [card.id for card in account.cards] == [1, 3]
    assert account.strict_cards == account.cards
    assert account.cards[0].account is account


@pytest.mark.parametrize("scoped", [False, True])
def test_objects_are_current_and_outlive_the_session(engine, scoped):
    factory = orm.sessionmaker(engine, expire_on_commit=False)
    session = orm.scoped_session(factory) if scoped else factory()
    account, _deleted = session.scalar(LOAD), session.get(Card, 2)
    session.commit()
    write_as_another_holder(engine)
    sql.fence(session, "account", 3)
    assert session.get(Card, 2) is None
    session.commit()
    session.close()
    assert_current(account)


def test_an_async_session_needs_no_implicit_load(engine):
    async def main():
        url = engine.url.set(drivername="sqlite+aiosqlite")
        bind = create_async_engine(url, poolclass=sa.NullPool)
        async with AsyncSession(bind, expire_on_commit=False) as session:
            account = await session.scalar(LOAD)
            await session.commit()
            write_as_another_holder(engine)
            await session.run_sync(sql.fence, "account", 3)
            assert_current(account)

    asyncio.run(main())


def test_pending_changes_are_flushed_only_with_a_valid_token(engine):
    write_as_another_holder(engine)
    with orm.Session(engine, autoflush=False) as session:
        session.get(Account, 1).balance = 5
        with pytest.raises(folkmoot.Fenced):
            sql.fence(session, "account", 1)
        assert session.scalar(sa.select(Account.balance)) == 90
        sql.fence(session, "account", 3)
        assert session.scalar(sa.select(Account.balance)) == 5


def test_an_incomplete_new_object_is_not_flushed(engine):
    with orm.Session(engine) as session:
        old, new = session.get(Account, 1), Account(id=2)
        session.add(new)
        sql.fence(session, "account", 1)
        new.balance = old.balance
        session.commit()
        assert new.balance == 100


def test_fence_in_a_flush_hook(engine):
    with orm.Session(engine) as session:
        sa.event.listen(session, "before_flush", lambda *_: sql.fence(session, "account", 1))
        session.get(Account, 1).balance = 5
        session.commit()
        assert session.scalar(sa.select(Account.balance)) == 5


@pytest.mark.parametrize("load", [orm.selectinload, orm.subqueryload])
def test_a_fence_that_would_drop_a_filter_is_refused(engine, load):
    query = sa.select(Account).options(load(Account.cards.and_(Card.id == 2)))
    with orm.Session(engine) as session:
        sql.fence(session, "bank", 1)
        account = session.scalar(query)
        with pytest.raises(folkmoot.UsageError, match=r"Account\.cards, which would drop"):
            sql.fence(session, "account", 1)
        assert [card.id for card in account.cards] == [2]
        session.expire_all()
        sql.fence(session, "account", 1)


@pytest.mark.parametrize("load", [orm.joinedload, orm.lazyload])
def test_other_filters_survive_a_fence(engine, load):
    query = sa.select(Account).options(load(Account.cards.and_(Card.id == 2)))
    with orm.Session(engine) as session:
        account = session.scalars(query).unique().one()
        assert [card.id for card in account.cards] == [2]
        sql.fence(session, "account", 1)
        assert [card.id for card in account.cards] == [2]


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_fence_outlasts_a_later_savepoint(engine, end):
    impatient = sa.create_engine(engine.url, poolclass=sa.NullPool, connect_args={"timeout": 0})
    with orm.Session(engine) as session, session.begin():
        sql.fence(session, "account", 1)
        getattr(session.begin_nested(), end)()
        with pytest.raises(sa.exc.OperationalError, match="locked"):
            write_as_another_holder(impatient)
